// SPDX-License-Identifier: Apache-2.0

package failover

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const hangTime = 6 * time.Second

// injectFaults counts the requests that fail during each fault.
func (r *balanceRun) injectFaults(ctx context.Context) error {
	kill := func(_ context.Context, h *host) error { return r.killServer(h) }
	gates, haproxy := r.gates("/always"), only(r.leastconn)
	if err := r.registerVersions(ctx); err != nil {
		return err
	}
	for _, c := range []struct {
		name  string
		next  func() string
		fault func(context.Context, *host) error
	}{
		{"server-killed", gates, kill},
		{"host-hung", gates, r.hang},
		{"restarts", gates, r.restartAll},
		{"rollout", gates, r.rollOut},
		{"haproxy-server-killed", haproxy, kill},
		{"haproxy-host-hung", haproxy, r.hang},
	} {
		primary, err := r.primary(ctx)
		if err != nil {
			return err
		}
		r.avoided.Store(primary)
		var over atomic.Bool
		served := make(chan Served)
		go func() { served <- r.load.run(ctx, c.next, func(int) bool { return !over.Load() }) }()
		limited, cancel := context.WithTimeout(ctx, roundTimeout)
		err = errors.Join(retry.Sleep(limited, settleTime), c.fault(limited, primary), retry.Sleep(limited, settleTime), r.repair(limited))
		cancel()
		over.Store(true)
		if r.record(c.name, <-served); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	return nil
}

func (r *balanceRun) hang(ctx context.Context, h *host) error {
	pid, err := r.serverPID(h)
	if err != nil {
		return err
	}
	signal := func(s syscall.Signal) error { return errors.Join(syscall.Kill(pid, s), h.Node.Signal(s)) }
	return errors.Join(signal(syscall.SIGSTOP), retry.Sleep(ctx, hangTime), signal(syscall.SIGCONT))
}

func (r *balanceRun) restartAll(ctx context.Context, _ *host) error {
	for _, h := range r.Hosts {
		r.avoided.Store(h)
		if err := errors.Join(h.Node.Stop(roundTimeout), r.repair(ctx)); err != nil {
			return err
		}
	}
	return nil
}

func chatVersion(n int) *pb.ModelRef {
	return &pb.ModelRef{Name: "chat", Version: fmt.Sprint("v", n), Digest: fmt.Sprintf("sha256:%064d", n)}
}

func (r *balanceRun) registerVersions(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, roundTimeout)
	defer cancel()
	return r.Await(ctx, "the group to require its version", func() error {
		return r.Client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) error {
			for n := 1; n <= 2; n++ {
				if _, err := pb.NewModelServiceClient(cc).Register(ctx, &pb.RegisterRequest{Model: &pb.ModelVersion{Ref: chatVersion(n)}}); err != nil {
					return err
				}
			}
			_, err := pb.NewGroupServiceClient(cc).Configure(ctx, &pb.ConfigureRequest{DesiredModel: chatVersion(1)})
			return err
		})
	})
}

func (r *balanceRun) rollOut(ctx context.Context, _ *host) error {
	started := false
	return r.Await(ctx, "the rollout", func() error {
		var state *pb.GetRolloutResponse
		err := r.Client.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
			models := pb.NewModelServiceClient(cc)
			if state, err = models.GetRollout(ctx, &pb.GetRolloutRequest{}); !started && state.GetRollout() == nil {
				_, err = models.StartRollout(ctx, &pb.StartRolloutRequest{Target: chatVersion(2)})
				started = err == nil
			}
			return err
		})
		if phase := state.GetRollout().GetPhase(); err == nil && phase != pb.RolloutPhase_ROLLOUT_PHASE_DONE {
			return fmt.Errorf("its phase is %s", phase)
		}
		return err
	})
}
