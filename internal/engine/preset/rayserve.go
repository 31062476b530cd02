// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for the HTTP proxy of Ray Serve on one node.
//
// Written against the sources of Ray 2 (python/ray/serve/_private/proxy.py) and its documentation
// on monitoring.
//
// Its traps:
//   - /-/healthz is the proxy's health, not that of the replicas, which may be on other nodes.
//     Nothing else shows that the proxy hangs: the metrics are those of Ray's agent, which goes on.
//   - It fails while the node is drained, also when Ray scales down.
//   - The metrics are on a port that Ray chooses, and are brought up to date every 10 s or so: a
//     stall must be longer than that to be seen. Give their URL; --metrics-export-port fixes the
//     port.
//   - Requests are counted when they end: one that takes longer than a prefill may, alone, looks
//     like a hang.
//   - Applications differ: there is no common canary. One that serves the OpenAI API has more with
//     preset openai.
//   - Ray restarts and moves replicas itself. Have hastate look after what Ray does not: its head.
var _ = register(&Preset{
	Name:     "rayserve",
	About:    "Ray Serve's proxy",
	Versions: "2",
	Source:   "sources of ray-project/ray",
	Port:     8000,
	Probe:    "GET /-/healthz: 503 while it drains; GET /-/routes lists the applications",
	Progress: "ray_serve_deployment_request_counter, " +
		"ray_serve_replica_processing_queries and ray_serve_deployment_queued_queries of the given metrics URL",
	Settings: []Setting{{"--metrics-export-port of 'ray start'", "hang detection: set the metrics URL to that port"}},
	Traps: []string{
		"/-/healthz is the proxy's health, so hanode asks Ray's dashboard whether the replicas have started. " +
			"Without a dashboard, a loading head counts as ready.",
		"Unless Ray is on loopback with its default ports, set RAY_DASHBOARD_ADDRESS in hanode's environment.",
		"The metrics lag by up to 10 s.",
		"Requests are counted on completion: set --instance-stall-prefill above the duration of the longest request.",
		"There is no canary: a replica that hangs while idle is detected only by the next request.",
		"For applications with the OpenAI API, prefer preset openai, which has a canary.",
	},
	signs: []sign{{"/-/healthz", func(a *answer) bool {
		text := strings.TrimSpace(string(a.body))
		return text == "success" || strings.Contains(text, "node is being drained")
	}}},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		s := &rayserve{lacks: "Ray Serve", client: c}
		if address := rayDashboard(cfg.Target); err == nil && address != "" {
			s.dashboard, err = newClient(Config{Target: address, Timeout: cfg.Timeout})
			if err != nil {
				err = fmt.Errorf("%s: %w", rayDashboardVariable, err)
			}
		}
		return s, err
	},
})

type rayserve struct {
	lacks
	*client
	record
	// dashboard may be nil. It is not asked while serving is set, so that its failure causes no
	// failover.
	dashboard *client
	serving   atomic.Bool
}

func (s *rayserve) Close() error {
	if s.dashboard != nil {
		_ = s.dashboard.Close() // never fails
	}
	return s.client.Close()
}

func (s *rayserve) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	l := s.probe(ctx)
	if l.Reach != Silent {
		s.serving.Store(l.State == pb.InstanceState_INSTANCE_STATE_READY)
	}
	return s.settle(l)
}

func (s *rayserve) probe(ctx context.Context) Probe {
	a, err := s.get(ctx, "/-/healthz")
	if err != nil {
		return lost(err)
	}
	text := strings.TrimSpace(string(a.body))
	switch {
	case a.status == http.StatusServiceUnavailable && strings.Contains(text, "drain"):
		return seen(pb.InstanceState_INSTANCE_STATE_DRAINING, nil, "%s", a)
	case a.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s", a)
	case !a.ok() || text != "success":
		return s.strange(ctx, "rayserve", a)
	}
	if awaited := s.awaitedReplicas(ctx); awaited != "" {
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s", awaited)
	}
	routes, err := s.get(ctx, "/-/routes")
	if err != nil || !routes.ok() && !routes.missing() {
		return s.withoutModelList(routes)
	}
	var apps map[string]string
	if !routes.ok() || routes.read(&apps) != nil {
		return s.strange(ctx, "rayserve", routes)
	}
	if len(apps) == 0 {
		return seen(pb.InstanceState_INSTANCE_STATE_LIVE, nil, "%s has no application", routes.asked)
	}
	var models []*pb.ModelRef
	for _, app := range slices.Sorted(maps.Values(apps)) {
		models = append(models, &pb.ModelRef{Name: app})
	}
	return seen(pb.InstanceState_INSTANCE_STATE_READY, models, "%s", a)
}

func (s *rayserve) Progress(ctx context.Context) (Progress, error) {
	if s.cfg.Metrics == "" {
		return Progress{}, s.no("has its metrics on a separate port: " +
			"set the metrics URL, and pin the port with 'ray start --metrics-export-port'")
	}
	// Older releases leave out the ending of the counter's name.
	found, refusal, err := s.metrics(
		ctx,
		"",
		"ray_serve_deployment_request_counter_total",
		"ray_serve_deployment_request_counter",
		"ray_serve_replica_processing_queries",
		"ray_serve_deployment_queued_queries",
	)
	if err != nil {
		return Progress{}, err
	}
	if refusal != nil {
		return Progress{}, s.noMetrics(refusal, "check the metrics URL")
	}
	completed := max(found[0].count(), found[1].count()) // Ray counts a request when it has been processed
	return Progress{
		Steps:     completed,
		Completed: completed,
		Running:   found[2].count32(),
		Queued:    found[3].count32(),
		Aside:     true,
	}, nil
}
