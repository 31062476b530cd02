// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"net"
	"slices"
	"strconv"

	"github.com/hastate/hastate/internal/engine/kinds"
)

// Endpoints returns the gRPC addresses of all hosts, sorted.
func (p *Plan) Endpoints() (endpoints []string) {
	for _, host := range p.Hosts {
		endpoints = append(endpoints, host.Endpoint())
	}
	slices.Sort(endpoints)
	return endpoints
}

// URL returns the best gate for clients: the virtual address, or else a witness, which outlives the
// model servers' hosts, or else the first host.
func (p *Plan) URL() string {
	address := p.Hosts[0].Address
	if i := slices.IndexFunc(p.Hosts, func(host Host) bool { return host.Witness }); i >= 0 {
		address = p.Hosts[i].Address
	}
	if p.VIP != "" {
		address = p.vip().String()
	}
	return "https://" + net.JoinHostPort(p.gateName(address), strconv.Itoa(gateBasePort))
}

// Drill has the arguments of a "hactl drill" that tests the first model's failover.
type Drill struct {
	// Group is empty if the drill needs none.
	Group string
	// Model is the name that the drill's requests have. It is empty if any name works.
	Model string
	Fault string
	// URL is what to probe during the drill, or "".
	URL string
}

// Drill returns the test to suggest to the operator.
func (p *Plan) Drill() Drill {
	group := p.layout.groups[0]
	model := p.Models[group]
	drill := Drill{Model: model.Model, Fault: "kill-server", URL: p.URL() + kinds.Of(model.Preset).Init.ProbePath}
	// A server of the operator's own has no request that is known to work.
	if model.isOwn() {
		drill.URL = ""
	}
	// hanode cannot kill a server that it has not started.
	if len(model.Command) == 0 {
		drill.Fault = "switchover"
	}
	// Killing a model's only server would make its clients wait for a spare to load.
	if len(model.Spares) > 0 && p.layout.regularServers(group) < 2 {
		drill.Fault = "start-spares"
		drill.URL = ""
	}

	// Request the model by the name of its first route, unless that route takes any name.
	first := slices.IndexFunc(p.layout.routes, func(r route) bool { return r.Group == group })
	if name := p.layout.routes[first].Name; name != "*" {
		drill.Model = name
	}
	if len(p.Models) > 1 || drill.Model != model.Model {
		drill.Group = group
	}
	return drill
}
