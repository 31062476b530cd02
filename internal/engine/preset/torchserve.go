// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"net/http"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for PyTorch's TorchServe, which nobody maintains any more.
//
// Written against the sources of release 0.12 of pytorch/serve: frontend/server, docs.
//
// Its traps:
//   - /ping counts workers: one that hangs is a worker, too, and so is one that has died, until it
//     could not be started again for maxRetryTimeoutInSec. Then it is 500, for ever if the worker
//     does not come back. One that still loads its model counts, too: requests wait for it.
//   - A worker that hangs over a request is ended by TorchServe itself, after
//     default_response_timeout.
//   - Its documentation shows {"health":"healthy!"}, its code answers {"status":"Healthy"}.
//   - Its counters count requests that came, not the work that is done, and are written to the log
//     unless metrics_mode=prometheus. They are not used.
//   - Models are managed on another port, with a token, and are found by the URL of an archive:
//     this is left to people.
//   - A prediction has no common form, so there is no canary.
var _ = register(&Preset{
	Name:     "torchserve",
	About:    "PyTorch's TorchServe (unmaintained)",
	Versions: "0.12",
	Source:   "sources of pytorch/serve",
	Port:     8080,
	Probe:    "GET /ping: as many workers as there should be",
	Settings: []Setting{
		{
			"--disable-token-auth",
			"health checks and failover: its tokens differ on each host and expire hourly; use the gate's API keys",
		},
	},
	Traps: []string{
		"/ping counts workers and does not detect a hung one: " +
			"use preset http with a canary that requests a prediction.",
		"A worker that hangs on a request is killed by TorchServe itself after default_response_timeout, 120 s.",
		"/ping reports a dead worker only after restarts have failed for 5 minutes: " +
			"maxRetryTimeoutInSec in the model's configuration.",
	},
	signs: []sign{{"/ping", func(a *answer) bool {
		var ping struct{ Status string }
		return a.read(&ping) == nil && strings.HasSuffix(strings.ToLower(ping.Status), "healthy")
	}}},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		return &torchserve{lacks: "TorchServe", client: c}, err
	},
})

type torchserve struct {
	lacks
	*client
	record
}

func (s *torchserve) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.settle(s.probe(ctx))
}

func (s *torchserve) probe(ctx context.Context) Probe {
	a, err := s.get(ctx, "/ping")
	if err != nil {
		return lost(err)
	}
	var ping struct{ Status, Type string }
	_ = a.read(&ping) // an answer without a status is strange
	switch {
	case ping.Type == "InvalidKeyException":
		return seen(
			pb.InstanceState_INSTANCE_STATE_DOWN,
			nil,
			"%s needs a token that expires: start TorchServe with --disable-token-auth, and use the gate's API keys",
			a.asked,
		)
	case ping.Status == "Healthy" && a.ok():
		return seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s %s", a, ping.Status)
	case ping.Status == "Unhealthy" && a.status == http.StatusInternalServerError && s.served.Load() != nil:
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s: workers have died and are not restarting", a)
	case ping.Status == "Unhealthy" && a.status == http.StatusInternalServerError:
		return seen(
			pb.InstanceState_INSTANCE_STATE_LIVE,
			nil,
			"%s: fewer workers than configured: some are starting or have died",
			a,
		)
	}
	return s.strange(ctx, "torchserve", a)
}
