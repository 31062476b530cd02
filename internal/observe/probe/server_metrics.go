// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"cmp"
	"net/http"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/preset"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// serverMetrics relays the metrics of the local model server, which usually listens on loopback.
func (s *Server) serverMetrics(w http.ResponseWriter, r *http.Request) {
	group := cmp.Or(r.URL.Query().Get("group"), s.onlyGroup())
	server, ok := s.cfg.Servers[group]
	if !ok {
		http.Error(w, "this node has no instance of this group", http.StatusNotFound)
		return
	}
	w.Header().Set("Content-Type", "text/plain; version=0.0.4; charset=utf-8")
	if st := s.cfg.Holders[group].Status().Status; st.Stopped && st.State == pb.InstanceState_INSTANCE_STATE_WARM {
		return // a cold standby has no metrics, and is not down
	}
	page, err := preset.FetchMetrics(r.Context(), server.Kind, preset.Config{
		Target:     server.Target,
		Metrics:    server.Metrics,
		CAFile:     server.CAFile,
		ServerName: server.ServerName,
		KeyFile:    server.KeyFile,
	})
	if err != nil {
		http.Error(
			w,
			"cannot read the model server's metrics: "+withoutQuote(hastate.Reason(err)),
			http.StatusBadGateway,
		)
		return
	}
	_, _ = w.Write(page) // fails only if the scraper is gone
}
