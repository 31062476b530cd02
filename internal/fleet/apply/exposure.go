// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/status/problem"
)

// openPort is a model server that its node has found listening on all interfaces, although its model
// lacks allow_exposed. A script or a file may hide that from init.
type openPort struct {
	host   *host
	server provision.ServerConfig
	port   string
}

func (p openPort) Error() string {
	return fmt.Sprintf("%s: the server of model %s listens on all interfaces at port %s, "+
		"so clients can bypass the gate and its keys: make it listen on 127.0.0.1, or %s",
		p.host.Address, p.server.Group, p.port, provision.AllowExposedAdvice)
}

// openPorts returns those that r.status shows.
func (r *Run) openPorts() (ports []openPort) {
	for _, warning := range r.status.GetWarnings() {
		node, port := problem.ExposedNode(warning)
		if node == "" {
			continue
		}
		for _, h := range r.hosts {
			for _, server := range h.wanted.ServerConfigs() {
				if server.NodeID == node && !r.Plan.Models[server.Group].AllowExposed {
					ports = append(ports, openPort{host: h, server: server, port: port})
				}
			}
		}
	}
	return ports
}

// checkOpenPorts refuses an upgrade that would end with openPortError. Any other run goes ahead,
// because it may have to remove a key or a host.
func (r *Run) checkOpenPorts(found *findings) {
	if !slices.ContainsFunc(r.hosts, func(h *host) bool { return h.needsPackage() && h.running() }) {
		return
	}
	for _, p := range r.openPorts() {
		// A new command may close the port.
		if p.server.StartsLike(p.host.installed.ServerConfig(p.server.Dir)) {
			found.add(true, "%v", p)
		}
	}
}

// openPortError fails a run that leaves a port open. The servers keep running.
func (r *Run) openPortError() error {
	var errs []error
	for _, p := range r.openPorts() {
		errs = append(errs, p)
	}
	if errs == nil {
		return nil
	}
	return Error{Cause: errors.Join(errs...), Advice: "all steps are done: fix that, and run apply again"}
}
