// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/inference"
)

// jobPatience is how long a job counts as open after the last request about it.
const jobPatience = 30 * time.Second

// noteJob records a request that creates a job, such as POST /jobs, or asks about one, such as
// GET /jobs/ID. A job runs without a request, so its client's polls are all that shows it.
func (g *Gate) noteJob(call *request) {
	path := call.Info.ServerPath
	if len(g.cfg.Instances) == 0 || call.Info.Stateless || call.Info.HealthCheck {
		return
	}
	if call.head.method == http.MethodPost {
		path = strings.TrimSuffix(path, "/") + "/id"
	} else if call.head.method != http.MethodGet {
		return
	}
	if inference.Job(http.MethodGet, path) || g.own.all.MatchesByWildcard(http.MethodGet, path) {
		g.lastJob.Store(call.Group, time.Now())
	}
}

// HasOpenJobs reports whether a client has recently created a job of a group through this gate, or
// has asked about one.
func (g *Gate) HasOpenJobs(group string) bool {
	last, ok := g.lastJob.Load(group)
	return ok && time.Since(last.(time.Time)) < jobPatience
}
