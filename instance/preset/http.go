// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"net/http"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for any server that has a health URL, which is the target.
//
// Its trap: what the URL says is all that is known. A health URL that answers while the engine
// hangs hides that.
var _ = register(&Preset{
	Name: "http", About: "any server with a health URL",
	Versions: "any", Source: "HTTP",
	Look:  "GET of the target: 200 is ready, 503 is running and not ready",
	Traps: []string{"Only the URL is checked: most health URLs still respond while the engine hangs."},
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
}

func (s *plainHTTP) Look(ctx context.Context) Look {
	a, err := s.get(ctx, "")
	switch {
	case err != nil:
		return lost(err)
	case a.ok():
		return seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s", a)
	case a.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_LIVE, nil, "%s", a)
	case a.status >= 500:
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s", a)
	}
	return Look{
		Reach:  Silent,
		Reason: short("the health URL does not say whether the server is healthy: " + a.String()),
	}
}
