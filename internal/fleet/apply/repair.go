// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
)

// A fleet without a quorum has no lock, and no status that says what is safe. A run then does one
// remedy after another, the least disruptive first, and continues as usual once the cluster is back.

// formingTimeout is how long a cluster gets to form after a remedy, before the next one is tried.
const formingTimeout = 15 * time.Second

// beginWithoutCluster writes the directory, forms the cluster or restores its quorum, and calls begin.
func (r *Run) beginWithoutCluster(ctx context.Context) error {
	if err := r.writeDirectory(); err != nil {
		return err
	}
	for i := range r.Steps {
		if !r.Steps[i].needsNoCluster {
			continue
		}
		if err := r.doStep(ctx, &r.Steps[i]); err != nil {
			return err
		}
	}
	if err := r.startHosts(ctx); err != nil {
		return err
	}

	// The running hosts may lack a quorum because of their files or their version.
	for i := range r.Steps {
		step := &r.Steps[i]
		if !step.changesHost() || step.Done {
			continue
		}
		remedied := slices.ContainsFunc(r.Steps, func(step Step) bool { return step.Done && step.do != nil })
		if remedied && r.connectWithin(ctx, formingTimeout) == nil {
			break
		}
		if err := r.doStep(ctx, step); err != nil {
			return err
		}
	}

	if !r.connected() {
		if err := r.connect(ctx, settleTimeout); err != nil {
			return Error{
				Cause:  fmt.Errorf("the hosts are installed, but their cluster does not respond: %w", err),
				Advice: "check that the hosts reach each other's ports, and see 'hactl status'; then run apply again",
			}
		}
	}
	if err := r.checkHistory(); err != nil {
		return err
	}
	return r.begin(ctx)
}

// connectWithin is connect with a limit that also ends a call.
func (r *Run) connectWithin(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.connect(ctx, timeout)
}

// hostsHaveLeader reports whether any host finds a leader. A cluster that only this machine does not
// reach is not down.
func (r *Run) hostsHaveLeader(ctx context.Context) bool {
	found := make([]bool, len(r.hosts))
	inParallel(r.hosts, func(h *host) {
		if h.running() {
			output, _ := h.read(ctx, leaderScript) // it prints nothing if it fails
			found[slices.Index(r.hosts, h)] = strings.TrimSpace(output) != ""
		}
	})
	return slices.Contains(found, true)
}

// hasExpired reports whether a PEM file begins with a certificate that is no longer valid.
func hasExpired(text string) bool {
	certs := pki.ParseBundle(text)
	return len(certs) > 0 && time.Now().After(certs[0].NotAfter)
}

// expiredCertificates returns the names of the host's installed certificates that have expired, and
// that the directory replaces.
func (h *host) expiredCertificates() (names []string) {
	for name, text := range h.installed {
		isReplaced := h.wanted[name] != "" && h.wanted[name] != text
		if path.Ext(name) == ".pem" && path.Base(name) != caFile && isReplaced && hasExpired(text) {
			names = append(names, name)
		}
	}
	return names
}

// allExpired reports whether no reachable host has a valid certificate for its own node.
func (r *Run) allExpired() bool {
	hosts := r.installedHosts()
	return len(hosts) > 0 && !slices.ContainsFunc(hosts, func(h *host) bool {
		return !hasExpired(h.installed[h.ID+".pem"])
	})
}

// renewSteps returns the steps that replace expired certificates on all hosts, before any install.
// An install would wait for peers that it cannot talk to.
func (r *Run) renewSteps() (steps []Step) {
	for _, h := range r.hosts {
		if len(h.expiredCertificates()) == 0 {
			continue
		}
		steps = append(steps, Step{
			Action:         actionRenew,
			Target:         h.Address,
			Summary:        "replace its expired certificates",
			needsNoCluster: true,
			do:             func(ctx context.Context) error { return r.renew(ctx, h) },
		})
	}
	return steps
}

// renew replaces a host's expired certificates and their keys. Its nodes read them without a reload.
func (r *Run) renew(ctx context.Context, h *host) error {
	all, err := r.Plan.HostFiles(h.Host)
	if err != nil {
		return err
	}
	files := provision.Files{}
	for _, name := range h.expiredCertificates() {
		key := strings.TrimSuffix(name, ".pem") + ".key"
		files[name] = all[name]
		if all[key] != "" {
			files[key] = all[key]
		}
	}
	return h.change(ctx, r.report, replaceScript, archive(files))
}
