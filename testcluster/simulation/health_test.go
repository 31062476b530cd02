// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/engine/tracker"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// superviseServer runs the real health checks and the real watchdog on each process of the node's
// server, as package child does.
func (n *node) superviseServer() {
	e := n.engines[n.server]
	cfg := adapter.Config{
		Kind:   n.engine.kind.preset(),
		Target: "http://" + e.address.String(),
		Fence:  adapter.FenceGate,
		Canary: adapter.Canary{Blind: n.engine.kind != vllmServer},
		Work:   n.work,
		Logger: n.logger(n.name),
	}
	if n.engine.kind == ownServer {
		cfg.Target += "/health"
		cfg.Canary.Path = embeddingsPath
		cfg.Canary.Body = `{"input":"a"}`
	}
	server, err := adapter.Open(cfg)
	must(err)
	n.change(func() { n.cleanup = append(n.cleanup, func() { _ = server.Close() }) })
	n.tasks.Go(func() { n.followRole(server) })

	for n.ctx.Err() == nil {
		n.watchProcess(server, tracker.NewWatchdog(cfg.Stall.Prefill))
		n.publish(adapter.Status{
			State:  pb.InstanceState_INSTANCE_STATE_DOWN,
			Gone:   true,
			Reason: "the model server was restarted",
		})
		epoch, _ := n.lease()
		n.endLease(epoch)
	}
}

// watchProcess returns when the server's current process has exited, or the run ends.
func (n *node) watchProcess(server adapter.Instance, dog tracker.Watchdog) {
	exited := n.engines[n.server].process()
	ctx, cancel := context.WithCancel(n.ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()

	watching.Go(func() {
		_ = server.Watch(ctx, func(status adapter.Status) {
			select {
			case <-exited: // the status is about a process that is gone
			default:
				n.handleStatus(status, &dog)
			}
		})
	})
	select {
	case <-exited:
	case <-ctx.Done():
	}
}

// handleStatus does what the holder and the server's parent process do with a status.
func (n *node) handleStatus(status adapter.Status, dog *tracker.Watchdog) {
	epoch, isPrimary := n.lease()
	if !isPrimary {
		status.Role = pb.Role_ROLE_STANDBY // also for a process that no promotion has reached
	}
	n.publish(status)

	watched := tracker.Status{
		State: status.State, Role: status.Role, Cause: status.Cause, Reason: status.Reason, Silent: status.Silent,
	}
	why := dog.Check(time.Now(), watched, false)
	if isPrimary && failed(status) {
		n.endLease(epoch)
		if tracker.KillsPrimary(status.State, status.Cause) {
			why = "the primary has failed: " + status.Reason
		}
	}
	if why != "" {
		n.kill(why)
	}
}

// kill restarts the node's server, with the pause of a crash loop if it has done so too often.
func (n *node) kill(why string) {
	e := n.engines[n.server]
	n.checkKill(e, why)
	if !e.stop() {
		return
	}
	n.note(noJob, "%s is killed: %s", e.name, why)

	loading := n.engine.restart
	if crashLoops := n.countKill(); crashLoops {
		loading += child.LongestWait
	}
	n.tasks.Go(func() { e.startAfter(loading) })
}

// countKill records a kill, and reports whether that makes a crash loop.
func (n *node) countKill() (crashLoops bool) {
	n.state.Lock()
	defer n.state.Unlock()
	n.kills = slices.DeleteFunc(n.kills, func(at time.Time) bool { return time.Since(at) >= child.DefaultWindow })
	n.kills = append(n.kills, time.Now())
	return len(n.kills) >= child.DefaultCrashes
}

func failed(status adapter.Status) bool {
	return status.State == pb.InstanceState_INSTANCE_STATE_DOWN ||
		status.State == pb.InstanceState_INSTANCE_STATE_FAILED
}

// publish shows a status to the node's gate, and to the cluster if that has a quorum.
func (n *node) publish(status adapter.Status) {
	e := n.engines[n.server]
	var model string
	e.change(func() { model = e.version })
	reachesCluster := !get(n.cluster, &n.noQuorum) && n.answers(n.name)

	n.state.Lock()
	old := n.status
	changed := status.State != old.State || status.Reason != old.Reason || model != n.model
	n.status = status
	n.model = model
	if reachesCluster {
		n.record = &pb.Instance{Group: group, NodeId: n.name, State: status.State, Reason: status.Reason}
		n.record.Code = status.Code.Field()
	}
	n.state.Unlock()

	if changed {
		n.note(logLine, "%s is %v: %s", n.name, status.State, status.Reason)
		n.update(func() {})
	}
}

// followRole promotes the server when its node gets the lease, and demotes it when that ends.
func (n *node) followRole(server adapter.Instance) {
	var promoted uint64 // the epoch, or 0
	for n.ctx.Err() == nil {
		changed := get(n.cluster, &n.changed)
		epoch, isPrimary := n.lease()
		if promoted != 0 && (!isPrimary || epoch != promoted) {
			_ = server.Demote(n.ctx, adapter.Demotion{Epoch: promoted}) // the gate is the fence
			promoted = 0
		}
		if isPrimary && promoted == 0 {
			promoted = epoch
			n.tasks.Go(func() {
				if _, err := server.Promote(n.ctx, adapter.Promotion{Epoch: epoch}); err != nil {
					n.note(logLine, "%s: %v", n.name, err)
					n.endLease(epoch)
				}
			})
		}
		select {
		case <-changed:
		case <-n.ctx.Done():
		}
	}
}

// work implements adapter.Config.Work.
func (n *node) work() evidence.Work {
	work := get(n.cluster, &n.gate).Work(group)
	work.CPU = n.engines[n.server].cpu()
	work.Served = n.engines[n.server].announcing(work.Served)
	work.Outdone.Request = n.engines[n.server].announcing(work.Outdone.Request)
	work.Replaceable = evidence.ConditionFunc(func() bool {
		records := slices.DeleteFunc(n.records(), func(record *pb.Instance) bool { return record.GetGroup() != group })
		inContact := func(other string) bool { return n.answers(n.name) && n.answers(other) }
		return condition.OtherServes(records, n.name, inContact)
	})
	return work
}

// announced is a request whose engine knows when its node replays it.
type announced struct {
	evidence.Request
	engine *engine
}

func (e *engine) announcing(request evidence.Request) evidence.Request {
	if request == nil {
		return nil
	}
	return announced{request, e}
}

func (a announced) Replay(ctx context.Context) string {
	a.engine.replaying.Store(true)
	defer a.engine.replaying.Store(false)
	return a.Request.Replay(ctx)
}

// instanceStatus implements serverside.Instance.Status.
func (n *node) instanceStatus() serverside.InstanceStatus {
	status := get(n.cluster, &n.status)
	model := get(n.cluster, &n.model)
	return serverside.InstanceStatus{
		Model:     model,
		Incoming:  model != "m:v1",
		Failed:    failed(status),
		Running:   int(status.InFlight),
		Queued:    int(status.Queued),
		Steps:     status.Steps,
		Coarse:    status.Coarse,
		Suspicion: status.Suspicion,
	}
}

func (n *node) isReady() bool {
	return get(n.cluster, &n.status).State == pb.InstanceState_INSTANCE_STATE_READY
}
