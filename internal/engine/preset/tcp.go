// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for any server of which only the port is known.
//
// Its trap: the kernel accepts connections for a process that is stopped, or that has no time for
// them.
var _ = register(&Preset{
	Name: "tcp", About: "any server with a port",
	Versions: "any", Source: "TCP",
	Probe: "a connection to host:port that is accepted",
	Traps: []string{"The kernel accepts connections for a process that hangs, and even for one that is stopped."},
	open: func(cfg Config) (Server, error) {
		return &tcp{
			lacks:   "a server with only a TCP check",
			addr:    cfg.Target,
			timeout: cfg.Timeout,
		}, hostPort(cfg.Target)
	},
})

// hostPort checks an address.
func hostPort(target string) error {
	host, port, err := net.SplitHostPort(target)
	if err != nil || host == "" || port == "" {
		return fmt.Errorf("%w: target %q is not host:port, like 127.0.0.1:8001", hastate.ErrInvalid, target)
	}
	return nil
}

type tcp struct {
	lacks
	addr    string
	timeout time.Duration
}

func (s *tcp) Probe(ctx context.Context) Probe {
	ctx, cancel := bound(ctx, s.timeout)
	defer cancel()
	conn, err := dial(ctx, "tcp", s.addr)
	if err != nil {
		return lost(fmt.Errorf("connect to %s: %w", s.addr, inWords(err)))
	}
	_ = conn.Close() // nothing was written to it
	return seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s accepts connections", s.addr)
}

func (s *tcp) Close() error { return nil }
