// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// LogQuery selects logs.
type LogQuery struct {
	// Name is a model, a host, a server, or a node's ID. With "", all nodes are selected.
	Name string
	// Lines is how many of the last lines each log shows.
	Lines  int
	Follow bool
}

// Logs passes each line of the selected logs to options.Progress, after the ID of its node. It
// needs no cluster, and also shows a server whose install has failed.
func Logs(ctx context.Context, options Options, query LogQuery) error {
	r := &Run{Options: options}
	if err := r.inspectForLogs(ctx, query); err != nil {
		return err
	}

	var readers errgroup.Group
	if !query.Follow {
		readers.SetLimit(1) // keep each log in one piece
	}
	for _, h := range r.hosts {
		if h.unreachable() {
			continue
		}
		for _, s := range query.nodesOn(h) {
			readers.Go(func() error {
				output := &lineWriter{report: func(line string) { r.report(s.NodeID + ": " + line) }}
				defer output.flush()
				return h.run(ctx, query.command(s), nil, output, ignore)
			})
		}
	}
	err := readers.Wait()
	if query.Follow && errors.Is(err, context.Canceled) {
		return nil
	}
	return cmp.Or(err, r.Unreachable())
}

// inspectForLogs sets r.hosts to the hosts that have a selected node, and inspects only those.
func (r *Run) inspectForLogs(ctx context.Context, query LogQuery) error {
	place := provision.FleetFile
	if r.OnHost {
		if err := r.inspectThisHost(ctx); err != nil {
			return err
		}
		r.hosts = r.hosts[:1]
		place = "this host"
	} else if err := r.listHosts(); err != nil {
		return err
	}

	r.leaving = nil
	r.hosts = slices.DeleteFunc(r.hosts, func(h *host) bool { return len(query.nodesOn(h)) == 0 })
	switch {
	case len(r.hosts) == 0:
		return Error{
			Cause:  fmt.Errorf("%s has no model, host or server %q", place, query.Name),
			Advice: "use a name from 'hactl status'",
		}
	case r.OnHost:
		return nil
	}
	return r.inspectHosts(ctx)
}

// nodesOn returns the selected nodes of a host.
func (q LogQuery) nodesOn(h *host) []provision.ServerConfig {
	own := h.installed.ServerConfig("") // it has a server in the older layout
	own.NodeID = h.ID
	nodes := slices.DeleteFunc(h.wanted.ServerConfigs(), func(s provision.ServerConfig) bool { return s.Dir == "" })
	return slices.DeleteFunc(append(nodes, own), func(s provision.ServerConfig) bool {
		return q.Name != "" && !slices.Contains([]string{h.Address, s.NodeID, s.Group, s.Dir}, q.Name)
	})
}

func (q LogQuery) command(s provision.ServerConfig) []string {
	lines := "--lines=" + strconv.Itoa(q.Lines)
	switch {
	case s.Log != "" && q.Follow:
		return []string{"tail", lines, "-F", "--", s.Log}
	case s.Log != "":
		return []string{"tail", lines, "--", s.Log}
	}
	command := []string{"journalctl", "--quiet", "--no-hostname", "--output=short-iso", "--unit=" + s.Unit(), lines}
	if q.Follow {
		command = append(command, "--follow")
	}
	return command
}
