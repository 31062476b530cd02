// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// lookEvery is how often hactl looks whether there can be a leader at all, while it waits for an
// answer that needs one. What two looks in a row have found is believed: nodes that were just
// started do not know each other yet.
const lookEvery = 2 * silentAfter

// majorityError: so many voters are missing that no node can lead. It matches hastate.ErrNoLeader.
type majorityError struct {
	// node is who misses them.
	node    string
	missing []string
	voters  int
}

func (e *majorityError) Error() string {
	verb := "do not answer"
	if len(e.missing) == 1 {
		verb = "does not answer"
	}
	return fmt.Sprintf("no leader, because the quorum is lost: of %d voters %s %s %s",
		e.voters, listed(e.missing), verb, e.node)
}

// forGood is where to read on when a majority will never come back.
const forGood = describe.RecoveryHint

func (e *majorityError) Unwrap() error { return hastate.ErrNoLeader }

func (e *majorityError) advice() string {
	return "start " + listed(e.missing) +
		", or fix the network between the nodes (--timeout 1m waits for that); " +
		"hactl status shows the remaining nodes. " +
		forGood
}

// listed are names as people list them.
func listed(names []string) string {
	if len(names) < 2 {
		return strings.Join(names, "")
	}
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " and " + names[last]
}

// lacksMajority is nil if the node that st is from knows a leader, or could hear of one.
func lacksMajority(st *pb.StatusResponse) *majorityError {
	missing, voters := describe.LostQuorum(st)
	if missing == nil {
		return nil
	}
	return &majorityError{node: st.GetHeader().GetNodeId(), missing: missing, voters: voters}
}

// lacksLeader keeps in a.lost what is missing, and reports whether no node that answers can have a
// leader, now and at the look before.
func (a *app) lacksLeader(ctx context.Context) bool {
	lost := a.lookForMajority(ctx)
	if ctx.Err() != nil {
		return false // it has found nothing out
	}
	before := a.lost.Swap(lost)
	return before != nil && lost != nil
}

// lookForMajority asks all endpoints at once: one that is cut off from the others says nothing of
// them.
func (a *app) lookForMajority(ctx context.Context) *majorityError {
	ctx, cancel := context.WithTimeout(ctx, silentAfter)
	defer cancel()
	answers := make([]*pb.StatusResponse, len(a.endpoints))
	var asking sync.WaitGroup
	for i, e := range a.endpoints {
		asking.Go(func() { answers[i] = a.statusOf(ctx, e) })
	}
	asking.Wait()
	var lost *majorityError
	for _, st := range answers {
		if len(st.GetMembers()) == 0 {
			continue // it does not answer, or is in no cluster
		}
		if lost = lacksMajority(st); lost == nil {
			return nil
		}
	}
	return lost
}

// statusOf is what one node says, nil if it does not. It is asked once.
func (a *app) statusOf(ctx context.Context, endpoint string) *pb.StatusResponse {
	ctx, once := context.WithCancel(ctx)
	defer once()
	o := a.options
	o.Endpoints = []string{endpoint}
	o.Logger = slog.New(slog.DiscardHandler)
	c, err := client.Dial(o)
	if err != nil {
		return nil
	}
	defer func() { _ = c.Close() }()
	var resp *pb.StatusResponse
	err = c.Call(ctx, client.Repeatable, func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
		defer once()
		resp, err = pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{})
		return err
	})
	if err != nil {
		return nil
	}
	return resp
}

// needsLeader reports whether a command is for the cluster, not for what one node has.
func needsLeader(cmd *cobra.Command) bool {
	local := cmd.Flags().Lookup("local")
	return local == nil || local.Value.String() != "true"
}

// read asks the cluster, or one node if local. Without a majority it does that by itself: old is
// then what to end with once the answer was printed.
func read[R any](
	a *app,
	cmd *cobra.Command,
	local bool,
	rpc func(context.Context, grpc.ClientConnInterface, pb.ReadLevel) (R, error),
) (resp R, old, err error) {
	ask := func(level pb.ReadLevel) (R, error) {
		return call(a, cmd, client.Repeatable, client.DefaultTimeout,
			func(ctx context.Context, cc grpc.ClientConnInterface) (R, error) { return rpc(ctx, cc, level) })
	}
	resp, err = ask(readLevel(local))
	var lost *majorityError
	if !errors.As(err, &lost) {
		return resp, nil, err
	}
	known, failed := ask(pb.ReadLevel_READ_LEVEL_LOCAL)
	if failed != nil {
		return resp, nil, err
	}
	return known, adviceError{fmt.Errorf("this is one node's view and may be stale: %w", lost), lost.advice()}, nil
}

// hints is what people are told of all that the client logs while it tries on: once a minute that
// no leader is known, or that the endpoints are those of another cluster. The log itself is for
// --verbose.
type hints struct {
	out io.Writer
	// last is when that was said.
	last *atomic.Pointer[time.Time]
}

func (h hints) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

// Handle implements slog.Handler.
func (h hints) Handle(_ context.Context, r slog.Record) error {
	hint := ""
	r.Attrs(func(attr slog.Attr) bool {
		err, _ := attr.Value.Any().(error)
		switch {
		case errors.Is(err, hastate.ErrNoLeader):
			hint = "waiting for a leader: none is known (hactl status says what is missing)"
		case errors.Is(err, hastate.ErrOtherCluster):
			hint = "waiting for the original cluster: a node now belongs to another one. " +
				"If the cluster was rebuilt, run this command again"
		}
		return hint == ""
	})
	now := time.Now()
	last := h.last.Load()
	if hint == "" || last != nil && now.Sub(*last) < time.Minute || !h.last.CompareAndSwap(last, &now) {
		return nil
	}
	_, err := fmt.Fprintln(h.out, hint)
	return err
}

func (h hints) WithAttrs([]slog.Attr) slog.Handler { return h }
func (h hints) WithGroup(string) slog.Handler      { return h }
