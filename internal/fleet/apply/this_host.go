// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// inspectThisHost sets r.hosts for Options.OnHost, from the installed files. The first is this machine.
// Of the others, only their addresses are known, and what the cluster says about them.
func (r *Run) inspectThisHost(ctx context.Context) error {
	h := &host{local: true, standIn: r.standIn}
	h.inspect(ctx)
	if h.inspectErr != nil {
		return h.inspectErr
	}
	if !h.isInstalled() {
		return errors.New("this host is not part of a fleet")
	}
	h.Host = provision.HostWithID(h.nodeID())
	h.wanted = h.installed

	r.hosts = []*host{h}
	for _, id := range slices.Sorted(maps.Keys(h.revision().Hosts)) {
		if id != h.ID {
			r.hosts = append(r.hosts, &host{Host: provision.HostWithID(id)})
		}
	}
	return nil
}
