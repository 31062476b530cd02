// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// bundleSteps returns a step for each application's host whose bundle differs from the directory's.
// A host that cannot be read gets one too, which fails only after the fleet itself has been changed.
func (r *Run) bundleSteps(ctx context.Context) (steps []Step, err error) {
	lastPassword := ""
	for _, place := range r.Plan.AppGatePlaces() {
		h := &host{Host: provision.Host{Address: place.Address}, shell: r.shellFor(place.Address)}
		var installed provision.Files
		read := func() { installed, h.inspectErr = h.readBundle(ctx, place.Dir) }
		read()
		if err := r.retryWithPrompts(h, &lastPassword, read); err != nil {
			return nil, err
		}

		wanted, err := r.Plan.GateBundle(installed["gate.yaml"])
		if err != nil {
			return nil, err
		}
		differs := func(name string) bool { return installed[name] != wanted[name] }
		if h.inspectErr == nil && !differs("gate.pem") && !differs(caFile) && !differs("gate.yaml") {
			continue
		}
		steps = append(steps, Step{
			Action:  actionDeliver,
			Target:  place.Address,
			Summary: "put the application gate's bundle into " + place.Dir,
			do:      func(ctx context.Context) error { return r.deliverBundle(ctx, h, place.Dir) },
		})
	}
	return steps, nil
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

// deliveryError returns the failures of deliverBundle.
func (r *Run) deliveryError() error {
	if r.undelivered == nil {
		return nil
	}
	return Error{
		Cause:  errors.Join(r.undelivered...),
		Advice: "the fleet itself is up to date: run apply again when ssh reaches that host, or remove it from app_gates",
	}
}
