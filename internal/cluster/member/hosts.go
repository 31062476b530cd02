// SPDX-License-Identifier: Apache-2.0

package member

import "net"

// Hosts takes the addresses of all members by node ID, and returns their hosts by node ID. The
// nodes of a host fail together. A node counts as a host of its own if its address is unknown, or
// if the whole cluster is on one machine, as in a trial.
func Hosts(addresses map[string]string) map[string]string {
	hosts := map[string]string{}
	distinct := map[string]bool{}
	for id, address := range addresses {
		if host, _, err := net.SplitHostPort(address); err == nil {
			hosts[id] = host
			distinct[host] = true
		}
	}
	for id := range addresses {
		if hosts[id] == "" || len(distinct) == 1 {
			hosts[id] = "node " + id
		}
	}
	return hosts
}
