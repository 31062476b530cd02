// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"fmt"
	"net/http"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for any HTTP server. The target is its health URL, which it need not have.
//
// Its trap: what the URL says is all that is known. A health URL that answers while the engine
// hangs hides that.
var _ = register(&Preset{
	Name: "http", About: "any server with a health URL",
	Versions: "any", Source: "HTTP",
	Probe: "GET of the target: 200 is ready; 503 is loading before that, and failed after it. " +
		"A server without that route is ready when it responds at all",
	Traps: []string{"Most health URLs still respond while the engine hangs: give the server a canary of its own."},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		if c != nil {
			c.base = cfg.Target // a slash at its end may matter
		}
		return &plainHTTP{lacks: "a server with only a health URL", client: c}, err
	},
})

type plainHTTP struct {
	lacks
	*client
	record
}

func (s *plainHTTP) Probe(ctx context.Context) Probe {
	probe := s.settle(s.probe(ctx))
	if s.cfg.Strict && probe.State == pb.InstanceState_INSTANCE_STATE_FAILED {
		probe.State = pb.InstanceState_INSTANCE_STATE_DOWN // it may recover, so it is not restarted at once
	}
	return probe
}

func (s *plainHTTP) probe(ctx context.Context) Probe {
	a, err := s.get(ctx, "")
	switch {
	case err != nil:
		return lost(err)
	case a.status == http.StatusOK, !s.cfg.Strict && (a.ok() || a.status == http.StatusTooManyRequests):
		return seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s", a)
	case a.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s", a)
	case a.locked() && s.cfg.KeyFile != "":
		return Probe{Reach: Silent, Reason: short(a.String()), NeedsKey: true}
	case s.cfg.Strict, a.status >= http.StatusInternalServerError && !a.missing():
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s", a)
	}

	// The program has no health route, or the path is mistyped. The warning leaves out the
	// response's text, which may change with each probe.
	probe := seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s", a)
	probe.Warning = fmt.Sprintf("no health route (%s: %d), so any response counts as ready", a.asked, a.status)
	return probe
}

func (s *plainHTTP) Canary(ctx context.Context) error {
	if s.cfg.CanaryPath == "" {
		return s.no("has no canary request that works for every model: set canary.path and canary.body")
	}
	return s.sendOwnCanary(ctx)
}
