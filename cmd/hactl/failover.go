// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func (a *app) failoverCmd() *cobra.Command {
	req := &pb.FailoverRequest{}
	var (
		from string
		yes  bool
		// typed is the cluster as it was when the command was typed, nil: nobody has said so yet.
		typed *pb.StatusResponse
	)
	cmd := &cobra.Command{
		Use: "failover [GROUP]", Short: "Force a failover from the primary to another instance",
		Long: `Demote the primary of a group, healthy or not, and wait until another instance
serves. In-flight requests may be lost: use switchover while the primary works.

The target's model server is checked first, and nothing changes if it does not
respond. If it fails after that, any eligible instance takes over.

The command applies to the primary at the time it starts, which the prompt names.
If the primary changes meanwhile, nothing is done. --yes skips the prompt, so name
the expected primary with --from. Without --from or --to, and even with --force,
the command is refused if the group has had one automatic or manual failover
within the last minute.`,
		Example: "  hactl failover chat\n  hactl failover chat --from node1 --force --yes",
		Args:    groupToMove, ValidArgsFunction: a.completeGroups,
		RunE: a.onGroup(changes, func(cmd *cobra.Command, group string) error {
			if typed == nil {
				typed = a.statusNow(cmd.Context())
			}
			g, err := a.toFailOver(cmd, typed, group, from)
			if err != nil {
				return err
			}
			question := failoverQuestion(g)
			if from == "" && req.GetTo() == "" {
				t := a.justMoved(cmd.Context(), g)
				if t != nil && (yes || a.terminal() == nil) {
					return movedAlready(t, g)
				}
				if t != nil {
					question = fmt.Sprintf("group %q has failed over %s ago: %s", group, sinceGrant(t), question)
				}
			}
			if err := a.confirm(yes, question); err != nil {
				return err
			}
			req.Group = group
			req.IfEpoch = new(g.GetEpoch())
			return a.failover(cmd, req, moveTimeout+wakeTime(typed.GetInstances(), group))
		}),
	}
	a.nodeFlag(cmd, "to", &req.To, "`node` to move to (default: the best candidate)")
	a.nodeFlag(cmd, "from", &from, "only if this `node` is the primary")
	cmd.Flags().BoolVar(&req.Force, "force", false,
		"fail over even if the group is held after too many failovers, the target is not ready, "+
			"or a switchover is in progress (it is aborted)")
	cmd.Flags().StringVar(&req.Reason, "reason", "", "reason to record in the history")
	cmd.Flags().BoolVar(&yes, "yes", false, "do not prompt for confirmation")
	return cmd
}

// leaderGrace is how long a failover waits for the leader to say who is primary once another node
// has done so.
const leaderGrace = 200 * time.Millisecond

// statusNow is the cluster at this moment, nil if no node says so. The node that has said it is the
// first to be asked from then on.
func (a *app) statusNow(ctx context.Context) *pb.StatusResponse {
	if a.locate() != nil {
		return nil // connect says why
	}
	from, st := a.firstStatus(ctx, silentAfter, leaderGrace)
	if st != nil {
		others := slices.DeleteFunc(slices.Clone(a.endpoints), func(e string) bool { return e == from })
		a.options.Endpoints = append([]string{from}, others...)
	}
	return st
}

// firstStatus asks all endpoints at once: the primary that has to go may be beside the first one,
// and by the time that a frozen node is given up another may be the primary. It is what the leader
// says, as others hear of a change a little later, or else what came first. It waits for an answer
// as long as forAny at most, and then for that of the leader as long as forLeader.
func (a *app) firstStatus(
	ctx context.Context,
	forAny, forLeader time.Duration,
) (endpoint string, st *pb.StatusResponse) {
	type answer struct {
		endpoint string
		status   *pb.StatusResponse
	}
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	patience := time.AfterFunc(forAny, cancel)
	defer patience.Stop()
	answers := make(chan answer, len(a.endpoints))
	for _, e := range a.endpoints {
		asking.Go(func() { answers <- answer{e, a.statusOf(ctx, e)} })
	}
	var first answer
	for range a.endpoints {
		switch next := <-answers; {
		case next.status == nil:
		case leads(next.status):
			return next.endpoint, next.status
		case !knowsCluster(first.status):
			first = next
			if knowsCluster(next.status) {
				patience.Reset(forLeader)
			}
		case first.status.GetLeaderId() == "" && next.status.GetLeaderId() != "":
			first = next // the other one is cut off
		}
	}
	return first.endpoint, first.status
}

// knowsCluster is false for no status, and for that of a node that has lost its data.
func knowsCluster(status *pb.StatusResponse) bool {
	return status.GetLeaderId() != "" || len(status.GetMembers()) > 0
}

// leads reports whether st is from the leader.
func leads(st *pb.StatusResponse) bool {
	return st.GetLeaderId() != "" && st.GetLeaderId() == st.GetHeader().GetNodeId()
}

// toFailOver is a group as it was when the failover was typed. from must have had it, unless it is
// empty. If the leader was silent then it waits until one answers: others may take one for the
// leader that is frozen, and nobody would know what became of an order to that.
func (a *app) toFailOver(cmd *cobra.Command, typed *pb.StatusResponse, group, from string) (*pb.Group, error) {
	var g *pb.Group
	if i := slices.IndexFunc(typed.GetGroups(), func(g *pb.Group) bool { return g.GetName() == group }); i >= 0 {
		g = typed.GetGroups()[i]
	}
	if g == nil || !leads(typed) {
		resp, err := call(a, cmd, client.Repeatable, client.DefaultTimeout,
			unary(pb.NewGroupServiceClient, pb.GroupServiceClient.GetGroup, &pb.GetGroupRequest{Group: group}))
		if err != nil {
			return nil, fmt.Errorf("get primary of group %q: %w", group, err)
		}
		g = cmp.Or(g, resp.GetGroup())
	}
	if from == "" || from == g.GetHolder() {
		return g, nil
	}
	return nil, adviceError{
		fmt.Errorf("%w: group %q is not with %s: it is with %s", hastate.ErrPrecondition, group, from, whoHas(g)),
		"nothing was done: see hactl history " + group + " for why the primary changed",
	}
}

// justNow is how long after a failover another one is taken for a mistake, by the clocks of the
// leader and of this host. One that is further ahead than maxAhead says nothing.
const justNow, maxAhead = time.Minute, 5 * time.Second

// justMoved is the failover that has given a group its primary just now, nil if none has: whoever
// types another one then mostly means the primary before, whether the cluster was faster or the
// command is tried again. A group that has failed over twice in that time needs somebody, and so
// may one of which nobody says what has happened.
func (a *app) justMoved(ctx context.Context, g *pb.Group) *pb.Transition {
	ctx, cancel := context.WithTimeout(ctx, silentAfter)
	defer cancel()
	c, err := a.connect()
	if err != nil {
		return nil
	}
	resp, err := callOn(ctx, c, client.Repeatable,
		unary(pb.NewGroupServiceClient, pb.GroupServiceClient.History, &pb.HistoryRequest{
			Group: g.GetName(),
			Limit: 2,
			Level: pb.ReadLevel_READ_LEVEL_LOCAL,
		}))
	if err != nil {
		return nil
	}
	var lately []*pb.Transition
	for _, t := range resp.GetTransitions() {
		failover := t.GetKind() == pb.TransitionKind_TRANSITION_KIND_FAILOVER ||
			t.GetKind() == pb.TransitionKind_TRANSITION_KIND_FORCED
		if ago := sinceGrant(t); failover && ago <= justNow && ago >= -maxAhead {
			lately = append(lately, t)
		}
	}
	if len(lately) != 1 || lately[0].GetEpoch() != g.GetEpoch() || g.GetHolder() == "" {
		return nil
	}
	return lately[0]
}

func sinceGrant(t *pb.Transition) time.Duration {
	return time.Since(time.UnixMilli(t.GetGrantedUnixMs())).Round(time.Second)
}

func movedAlready(t *pb.Transition, g *pb.Group) error {
	return adviceError{
		fmt.Errorf("%w: group %q has failed over %s ago (%s): it is with %s",
			hastate.ErrPrecondition, t.GetGroup(), sinceGrant(t), t.GetReason(), whoHas(g)),
		fmt.Sprintf("nothing was done: to fail over from %s too, repeat it with --from %s --yes",
			g.GetHolder(), g.GetHolder()),
	}
}

// failoverQuestion names whom a failover takes a group from.
func failoverQuestion(g *pb.Group) string {
	if g.GetHolder() == "" {
		return fmt.Sprintf("group %q has no primary now: promote an instance?", g.GetName())
	}
	return fmt.Sprintf("take group %q from %s? in-flight requests may be lost", g.GetName(), whoHas(g))
}

func whoHas(g *pb.Group) string {
	switch {
	case g.GetHolder() == "":
		return "nobody"
	case g.GetPhase() == pb.GroupPhase_GROUP_PHASE_GRANTED:
		return fmt.Sprintf("%s, which is being promoted under epoch %d", g.GetHolder(), g.GetEpoch())
	}
	return fmt.Sprintf("%s, its primary under epoch %d", g.GetHolder(), g.GetEpoch())
}

func (a *app) failover(cmd *cobra.Command, req *pb.FailoverRequest, timeout time.Duration) error {
	defer a.tell(cmd.Context(), "until another instance serves")()
	resp, err := call(a, cmd, client.Once, timeout,
		unary(pb.NewGroupServiceClient, pb.GroupServiceClient.Failover, req))
	if errors.Is(err, hastate.ErrPrecondition) { // the former primary may have been stopped all the same
		return adviceError{fmt.Errorf("fail over group %q: %w", req.GetGroup(), err), whatWasDone}
	}
	if err != nil {
		return fmt.Errorf("fail over group %q: %w", req.GetGroup(), err)
	}
	return a.printMove(cmd, resp, resp.GetTransition())
}
