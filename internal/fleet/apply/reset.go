// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Reset takes hastate off the fleet's hosts, once the operator has confirmed what is lost. The
// directory stays, and can start a new cluster.
func Reset(ctx context.Context, options Options, confirm func(question string) error) error {
	r, err := inspectAllHosts(ctx, options)
	if err != nil {
		return err
	}
	if err := r.Unreachable(); err != nil && !r.Force {
		return Error{Cause: err, Advice: "nothing was done: fix ssh, or add --force to leave that host as it is"}
	}

	var hosts []*host
	var addresses []string
	for _, h := range r.allHosts() {
		// Without the fleet's CA, only its name shows that a node is not someone else's.
		hasOurData := r.host(h.nodeID()) != nil
		hasOnlyPackage := h.inFile() && h.nodeID() == "" && h.version() != ""
		if h.isInstalled() || !h.running() && (hasOurData || hasOnlyPackage) {
			hosts = append(hosts, h)
			addresses = append(addresses, h.Address)
		}
	}
	if len(hosts) == 0 {
		return r.Plan.RecordReset()
	}

	err = confirm(fmt.Sprintf("stop the models %s, remove hastate from %s, and delete the cluster's data "+
		"(all sessions, stored responses, registered versions, history, and the records of removed keys and "+
		"revoked certificates) with /etc/hanode? Weights, caches, backups and %s stay.",
		strings.Join(slices.Sorted(maps.Keys(r.Plan.Models)), ", "), strings.Join(addresses, ", "), r.Plan.Path()))
	if err != nil {
		return err
	}

	errs := make([]error, len(hosts))
	inParallel(hosts, func(h *host) {
		r.report(h.Address + ": removing hastate")
		if err := h.change(ctx, r.report, resetScript, nil); err != nil {
			errs[slices.Index(hosts, h)] = fmt.Errorf("reset %s: %w", h.Address, err)
		}
	})
	if err := errors.Join(errs...); err != nil {
		return Error{Cause: err, Advice: "fix that, and run reset again"}
	}
	return r.Plan.RecordReset()
}
