// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// gateSteps returns the steps for the applications' hosts. expired are those that end an outage. A
// host that cannot be read gets a step too, which fails only after the fleet itself has been changed.
func (r *Run) gateSteps(ctx context.Context) (expired, others []Step, err error) {
	lastPassword := ""
	seen := map[string]bool{}
	for _, place := range r.Plan.AppGatePlaces() {
		h := &host{Address: place.Address, shell: r.shellFor(place.Address)}
		var installed provision.Files
		read := func() { installed, h.inspectErr = h.readBundle(ctx, place.Dir) }
		read()
		if err := r.retryWithPrompts(h, &lastPassword, read); err != nil {
			return nil, nil, err
		}

		wanted, err := r.Plan.GateBundle(installed["gate.yaml"])
		if err != nil {
			return nil, nil, err
		}
		deliver := Step{
			Action:         actionDeliver,
			Target:         place.Address,
			Summary:        "put the application gate's bundle into " + place.Dir,
			needsNoCluster: hasExpired(installed["gate.pem"]),
			do:             func(ctx context.Context) error { return r.deliverBundle(ctx, h, place.Dir) },
		}
		differs := func(name string) bool { return installed[name] != wanted[name] }
		switch {
		case deliver.needsNoCluster && differs("gate.pem"):
			expired = append(expired, deliver)
		case h.inspectErr != nil || differs("gate.pem") || differs(caFile) || differs("gate.yaml"):
			others = append(others, deliver)
		}

		if !seen[h.Address] {
			seen[h.Address] = true
			upgrade, err := r.gateUpgradeSteps(ctx, h)
			if err != nil {
				return nil, nil, err
			}
			others = append(others, upgrade...)
		}
	}
	return expired, others, nil
}

// gateUpgradeSteps returns the step that gives an application's host the run's package, if it has
// another. A host with a node gets its package from that node's fleet.
func (r *Run) gateUpgradeSteps(ctx context.Context, h *host) ([]Step, error) {
	if h.unreachable() || len(r.Packages) == 0 && r.Checkout == "" {
		return nil, nil
	}
	h.inspect(ctx)
	isInFleet := slices.ContainsFunc(r.hosts, h.isMachineOf)
	if h.isInstalled() || isInFleet || h.facts["packaged"] == "" {
		return nil, nil
	}
	if err := r.choosePackage(ctx, h); err != nil {
		return nil, err
	}
	if h.pkg == nil {
		r.report(fmt.Sprintf("warning: %s keeps %s, because it needs a %s package for %s",
			h.Address, h.version(), h.facts["format"], h.architecture()))
	}
	if !h.needsPackage() {
		return nil, nil
	}

	step := Step{Action: actionUpgrade, Target: h.Address, Summary: h.describePackage() + ", and reload its gate"}
	step.do = func(ctx context.Context) error {
		if err := r.installPackage(ctx, h); err != nil {
			r.undelivered = append(r.undelivered, fmt.Errorf("%s did not get the package: %w", h.Address, err))
		}
		return nil
	}
	return []Step{step}, nil
}

// readBundle returns the public files of a bundle, as far as the host has them.
func (h *host) readBundle(ctx context.Context, dir string) (provision.Files, error) {
	output, err := h.read(ctx, bundleReadScript, dir)
	if err != nil {
		return nil, err
	}
	return readInstalledFiles(output)
}

// deliverBundle writes the bundle. A failure is kept for the end of the run, so that one host does
// not keep the others from getting their certificates.
func (r *Run) deliverBundle(ctx context.Context, h *host, dir string) error {
	installed, err := h.readBundle(ctx, dir)
	var files provision.Files
	if err == nil {
		files, err = r.Plan.GateBundle(installed["gate.yaml"])
	}
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
		defer cancel()
		err = h.run(ctx, []string{"sh", "-c", bundleWriteScript, "sh", dir}, archive(files), nil, ignore)
	}
	if err != nil {
		r.undelivered = append(r.undelivered, fmt.Errorf("%s did not get the gate's bundle: %w", h.Address, err))
	}
	return nil
}

// deliveryError returns the failures on the applications' hosts.
func (r *Run) deliveryError() error {
	if r.undelivered == nil {
		return nil
	}
	return Error{
		Cause:  errors.Join(r.undelivered...),
		Advice: "the fleet itself is up to date: fix that and run apply again, or remove that host from app_gates",
	}
}
