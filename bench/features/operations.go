// SPDX-License-Identifier: Apache-2.0

package features

import (
	"cmp"
	"context"
	"net/http"

	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (r *run) operations() {
	const notesPath = "/groups/" + notesGroup
	switchover := r.http("transition", http.MethodPost, notesPath+"/switchover", object{})
	for range r.size.Changes {
		r.prepare(switchover)
	}
	r.repeat("Switchover", viaHTTP, switchover)
	r.repeat("Switchover", viaHactl, r.hactl("serving", "switchover", notesGroup))

	const primary = "Find the primary"
	r.repeat(primary, viaGo, expecting(notesGroup, func() ([]byte, error) {
		found, err := r.client.Primary(r.ctx, notesGroup)
		return []byte(found.NodeID), err
	}))
	r.once(primary, viaPython, r.python("primary"))
	r.repeat(primary, viaHTTP, r.http("SERVING", http.MethodGet, notesPath+"/primary", nil))
	r.repeat(primary, viaHactl, r.hactl("serving", "primary", notesGroup))

	r.repeat("Status", viaGo, r.rpc(func(ctx context.Context, cc grpc.ClientConnInterface) error {
		res, err := pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{AskOthers: true})
		return cmp.Or(err, expectCount(len(res.GetGroups()), 3))
	}))
	r.repeat("Status", viaHTTP, r.http(notesGroup, http.MethodGet, "/status?ask_others=true", nil))
	r.repeat("Status", viaHactl, r.hactl(notesGroup, "status"))
	r.repeat("Status", viaDashboard, r.panel(notesGroup, "status"))

	r.repeat("History", viaHTTP, r.http("SWITCHOVER", http.MethodGet, notesPath+"/history?limit=200", nil))
	r.repeat("History", viaHactl, r.hactl("switchover", "history", notesGroup, "--since", "1d"))
	r.repeat("History", viaDashboard, r.panel("switchover", "timeline"))

	r.repeat("Availability", viaHTTP, r.http("percent", http.MethodGet, notesPath+"/availability", nil))
	r.repeat("Availability", viaHactl, r.hactl("%", "availability", notesGroup))
	r.repeat("Availability", viaDashboard, r.panel("%", "availability"))

	r.repeat("Audit trail", viaHTTP, r.http("witchover", http.MethodGet, "/audit", nil))
	r.repeat("Audit trail", viaHactl, r.hactl("witchover", "audit", "--limit", "0"))

	r.repeat("Plots", viaDashboard, r.panel("<", "plots"))
	r.repeat("Certificates", viaDashboard, r.panel("127.0.2.1", "certificates"))
	r.once("Bug report", viaHactl, r.hactl("wrote", "debug", r.path("report.tar.gz")))
	r.once("Drill", viaHactl, r.hactl("yes", "drill", notesGroup, "--fault", "kill-server", "--yes"))

	r.repeat("A request with a key", viaHTTP, expecting("choices", func() ([]byte, error) {
		return r.gate(http.MethodPost, "/v1/completions", object{"model": chatModel, "prompt": "Hi", "max_tokens": 1})
	}))

	const start = "Start a program"
	const firstCall = "import hastate; print(hastate.Client(context='" + fleetDir + "').primary('" + notesGroup + "'))"
	r.repeat(start, viaPython, r.program("serving=True", r.Python, "-c", firstCall))
	r.repeat(start, viaHactl, r.hactl("hactl", "version"))
}
