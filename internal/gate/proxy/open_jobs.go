// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/inference"
	"github.com/hastate/hastate/internal/gate/jobs"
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

// jobOf returns Facts.Job. What a group lists as its own path is its server's business.
func (g *Gate) jobOf(call *request) *jobs.Request {
	path := call.Info.ServerPath
	if call.KeyName == "" || call.Info.Stateless || g.cfg.APIKeys == nil {
		return nil
	}
	job := jobs.Parse(path)
	if job == nil || g.own.has(call.Group, call.head.method, path) {
		return nil
	}
	job.Owner = call.KeyName
	job.Checked = g.cfg.APIKeys.file.HasOther(call.KeyName)
	return job
}

// HasOpenJobs reports whether a client has recently created a job of a group through this gate, or
// has asked about one.
func (g *Gate) HasOpenJobs(group string) bool {
	last, ok := g.lastJob.Load(group)
	return ok && time.Since(last.(time.Time)) < jobPatience
}
