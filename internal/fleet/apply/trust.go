// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"maps"
	"slices"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/pki"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A fleet that has had several CAs changes its certificates in the three steps of a CA rotation: all
// hosts trust the new ones too, each host gets its own, and all hosts stop trusting the old ones.

const (
	caFile = "ca.pem"
	// rereadTime is how long the nodes get to read a new CA file. They look every 2 s.
	rereadTime = 5 * time.Second
)

// trusted returns the certificates in the host's installed CA file.
func (h *host) trusted() pki.Bundle { return pki.ParseBundle(h.installed[caFile]) }

// installedHosts returns the reachable hosts that have nodes, including those that are leaving.
func (r *Run) installedHosts() []*host {
	return slices.DeleteFunc(r.allHosts(), func(h *host) bool { return !h.isInstalled() })
}

// trustSteps returns the first and the last step of a rotation, if they are needed.
func (r *Run) trustSteps() (widen, narrow []Step) {
	if !r.Plan.DerivesTrust() || len(r.installedHosts()) == 0 {
		return nil, nil
	}
	wanted := pki.ParseBundle(r.hosts[0].wanted[caFile])
	isPending := len(wanted) == 0 // it lists certificates that are yet to be issued
	lacksSome := isPending
	hasOthers := isPending || len(r.Plan.TrustInUse().Without(wanted)) > 0
	for _, h := range r.installedHosts() {
		lacksSome = lacksSome || len(wanted.Without(h.trusted())) > 0
		hasOthers = hasOthers || h.inFile() && len(h.trusted().Without(wanted)) > 0
	}

	if lacksSome {
		widen = []Step{{
			Action:         actionTrust,
			Target:         "hosts",
			Summary:        "trust the new certificates",
			needsNoCluster: true,
			do:             r.widenTrust,
		}}
	}
	if hasOthers {
		summary := "stop trusting the replaced certificates"
		narrow = []Step{{Action: actionDistrust, Target: "hosts", Summary: summary, do: r.narrowTrust}}
	}
	return widen, narrow
}

// widenTrust adds to each host's CA file, and waits until the nodes have read it.
func (r *Run) widenTrust(ctx context.Context) error {
	for _, h := range r.installedHosts() {
		if err := r.setTrust(ctx, h, h.trusted().With(r.Plan.TrustInUse()...)); err != nil {
			return err
		}
	}
	if err := retry.Sleep(ctx, rereadTime); err != nil {
		return context.Cause(ctx)
	}
	// New connections can now use the operator's own certificate.
	own, err := r.TLS()
	if err != nil {
		return err
	}
	if len(own.Certificates) > 0 {
		r.identity.Store(&own.Certificates[0])
	}
	if r.lock != nil {
		r.audit(ctx)
	}
	return nil
}

// narrowTrust gives each host its final CA file. If that lacks a CA, it also reloads the nodes,
// because a node keeps an open connection that claims to be another node's.
func (r *Run) narrowTrust(ctx context.Context) error {
	// A host that has missed its new certificates would be cut off.
	if err := r.Unreachable(); err != nil && !r.Force {
		return err
	}
	wanted := r.Plan.HostTrust()
	isCA := func(c *x509.Certificate) bool { return c.IsCA }
	dropsCA := slices.ContainsFunc(r.Plan.TrustInUse().Without(wanted), isCA)
	hosts := slices.DeleteFunc(slices.Clone(r.hosts), (*host).unreachable)
	for _, h := range hosts {
		if err := r.setTrust(ctx, h, wanted); err != nil {
			return err
		}
	}
	if !dropsCA {
		return nil
	}

	for _, h := range hosts {
		if err := r.awaitSafeToStop(ctx, h, nil); err != nil {
			return err
		}
		if err := h.change(ctx, r.report, reloadScript, nil); err != nil {
			return err
		}
		joined := func(status *pb.StatusResponse) error { return checkJoined(status, r.runningNodes(h)) }
		if err := r.awaitStatus(ctx, settleTimeout, joined); err != nil {
			return err
		}
	}
	return nil
}

func (r *Run) setTrust(ctx context.Context, h *host, trusted pki.Bundle) error {
	return h.change(ctx, r.report, replaceScript, archive(provision.Files{caFile: trusted.PEM()}))
}

// withTrustInUse returns a host's files with a CA file that accepts the old certificates and the new ones.
func (r *Run) withTrustInUse(files provision.Files) provision.Files {
	if !r.Plan.DerivesTrust() {
		return files
	}
	files = maps.Clone(files)
	files[caFile] = r.Plan.TrustInUse().PEM()
	return files
}

// useTrustedIdentity lets a run connect before the hosts trust the operator's CA. Until they do, it
// borrows the certificate of a host's own node, which root has read there.
func (r *Run) useTrustedIdentity(config *tls.Config) {
	if !r.Plan.DerivesTrust() || len(config.Certificates) == 0 {
		return
	}
	hosts := r.installedHosts()
	acceptedBy := func(pair tls.Certificate) (count int) {
		for _, h := range hosts {
			if h.trusted().Accepts(pair.Leaf) {
				count++
			}
		}
		return count
	}
	best := config.Certificates[0]
	for _, h := range hosts {
		pair, err := input.KeyPair([]byte(h.installed[h.ID+".pem"]), []byte(h.installed[h.ID+".key"]))
		if err == nil && acceptedBy(pair) > acceptedBy(best) {
			best = pair
		}
	}
	r.identity.CompareAndSwap(nil, &best)
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		return r.identity.Load(), nil
	}
}
