// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// heard closes a channel at the first line.
type heard struct {
	bytes.Buffer
	said chan struct{}
}

func (h *heard) Write(p []byte) (int, error) {
	if h.Len() == 0 {
		close(h.said)
	}
	return h.Buffer.Write(p)
}

// A primary may drain for a minute: nobody may take that for a command that hangs.
func TestSwitchover_SaysWhatItWaitsFor(t *testing.T) {
	t.Parallel()
	n := newFakeNode()
	n.drained = make(chan struct{})
	var out bytes.Buffer
	errs := &heard{said: n.drained}
	code := run(
		t.Context(),
		[]string{"switchover", "slow", "--timeout", "20s", "--endpoints", n.serve(t)},
		strings.NewReader(""),
		&out,
		errs,
	)
	want := "waiting for n1 to finish its requests: the drain timeout is 5s, then they are aborted\n"
	if code != 0 || errs.String() != want {
		t.Errorf("exit %d, it said %q, not %q:\n%s", code, errs.String(), want, out.String())
	}
}

// Once the target is being promoted nobody waits for the old primary.
func TestSwitchover_SaysWhoIsPromoted(t *testing.T) {
	t.Parallel()
	n := newFakeNode()
	n.drained = make(chan struct{})
	n.asked = func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.group.Phase, n.group.Holder, n.group.Epoch = pb.GroupPhase_GROUP_PHASE_GRANTED, "n2", 52
	}
	var out bytes.Buffer
	errs := &heard{said: n.drained}
	code := run(
		t.Context(),
		[]string{"switchover", "slow", "--timeout", "20s", "--endpoints", n.serve(t)},
		strings.NewReader(""),
		&out,
		errs,
	)
	if want := "waiting until n2 is promoted\n"; code != 0 || errs.String() != want {
		t.Errorf("exit %d, it said %q, not %q:\n%s", code, errs.String(), want, out.String())
	}
}

// A group that does not fail over by itself any more looks like any other until its primary is
// lost.
func TestMove_SaysThatTheGroupIsHeld(t *testing.T) {
	n := newFakeNode()
	n.group.Held, n.group.FailoversSinceCalm = true, 10
	addr := n.serve(t)
	for _, args := range []string{
		"failover chat --force --yes", "switchover chat", "switchover chat --to bad -o json",
	} {
		_, stdout, stderr := runHere(t, nil, append(strings.Fields(args), "--endpoints", addr)...)
		if !strings.Contains(stderr, "held after 10 failovers") ||
			!strings.Contains(stderr, "run hactl group resume chat\n") ||
			strings.Contains(stdout, "resume") {
			t.Errorf("%s: %s%s", args, stdout, stderr)
		}
	}
}

func TestSwitchoverWaits(t *testing.T) {
	g := &pb.GetGroupResponse{
		Group: &pb.Group{Holder: "n1", Policy: &pb.GroupPolicy{DrainMs: 90_000}},
		Instances: []*pb.Instance{
			{NodeId: "n2", State: pb.InstanceState_INSTANCE_STATE_READY},
			{NodeId: "n3", State: pb.InstanceState_INSTANCE_STATE_WARM},
		},
	}
	at := time.Date(2026, 3, 1, 2, 0, 0, 0, time.UTC).UnixMilli()
	for _, tc := range []struct {
		g    *pb.GetGroupResponse
		req  *pb.SwitchoverRequest
		want string
	}{
		{g, &pb.SwitchoverRequest{To: "n2"}, "for n1 to finish its requests: the drain timeout is 1m30s,"},
		{
			g,
			&pb.SwitchoverRequest{To: "n3"},
			"until n3 is ready, then for n1 to finish its requests: the drain timeout is 1m30s,",
		},
		{
			g,
			&pb.SwitchoverRequest{To: "n3", AtUnixMs: at},
			"until 2026-03-01T02:00:00Z, then for the primary to finish its requests: the drain timeout is 1m30s,",
		},
		{
			&pb.GetGroupResponse{},
			&pb.SwitchoverRequest{},
			"for the primary to finish its requests: the drain timeout is 10s,",
		},
	} {
		if got := switchoverWaits(tc.g, tc.req); !strings.HasPrefix(got, tc.want) {
			t.Errorf("%v: %q, want %q", tc.req, got, tc.want)
		}
	}
}

// Who stops waiting for a switchover has not ended it, and is told what does.
func TestSwitchover_Interrupted(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	n := newFakeNode()
	ctx, interrupt := context.WithCancel(t.Context())
	var out, errs bytes.Buffer
	n.asked = interrupt
	code := run(ctx, []string{"switchover", "slow", "--endpoints", n.serve(t)}, strings.NewReader(""), &out, &errs)
	if code != exitUnknown ||
		!strings.Contains(errs.String(), "it continues\nnext: ") ||
		!strings.Contains(errs.String(), "hactl switchover slow --cancel") {
		t.Errorf("exit %d: %s", code, errs.String())
	}
}

// One that has not begun needs nothing to end it.
func TestSwitchover_InterruptedBefore(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	n := newFakeNode()
	ctx, interrupt := context.WithCancel(t.Context())
	var out, errs bytes.Buffer
	n.asked = interrupt
	code := run(
		ctx,
		[]string{"switchover", "slow", "--at", "1h", "--endpoints", n.serve(t)},
		strings.NewReader(""),
		&out,
		&errs,
	)
	if code != exitFailed || !strings.Contains(errs.String(), "nothing was done") {
		t.Errorf("exit %d: %s", code, errs.String())
	}
}

func TestSwitchover_Cancel(t *testing.T) {
	for _, tc := range []struct {
		args []string
		code int
		want string
	}{
		{[]string{"chat", "--cancel"}, exitOK, "the switchover of group chat is cancelled: its primary keeps serving"},
		{[]string{"paused", "--cancel"}, exitFailed, "hactl failover paused --force"},
		{[]string{"--cancel", "--to", "n2"}, exitUsage, "cancel"},
	} {
		code, stdout, stderr := runHere(t, nil,
			append([]string{"switchover", "--endpoints", newFakeNode().serve(t)}, tc.args...)...)
		if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
			t.Errorf("%v: exit code %d, %s%s", tc.args, code, stdout, stderr)
		}
	}
}

func TestStatus_ShowsADrain(t *testing.T) {
	drain := &pb.Drain{
		Group:    "chat",
		NodeId:   "n1",
		To:       "n2",
		ForMs:    42_300,
		LeftMs:   17_600,
		Requests: 3,
		Reason:   "operator: kernel",
	}
	groups := []*pb.Group{
		{Name: "chat", Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: "n1"},
		{Name: "other", Phase: pb.GroupPhase_GROUP_PHASE_SERVING, Holder: "n1"},
	}
	var out bytes.Buffer
	a := &app{out: &out, format: formatTable}
	if err := a.printTable(func(t table) { groupsTable(t, groups, nil, []*pb.Drain{drain}) }); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(out.String(), "\n")
	want := "for 42s, 3 requests left, to n2 within 18s: operator: kernel"
	if !strings.Contains(lines[1], "draining  n1") || !strings.HasSuffix(lines[1], want) {
		t.Errorf("%s, want %q", lines[1], want)
	}
	if !strings.Contains(lines[2], "serving   n1") {
		t.Errorf("%s", lines[2])
	}
}

func TestSwitchover_WaitsForALostOutcome(t *testing.T) {
	t.Parallel()
	for holder, want := range map[string]int{"n2": exitOK, "n1": 1, "n3": 1} {
		n := newFakeNode()
		n.asked = func() {
			n.mu.Lock()
			defer n.mu.Unlock()
			n.group.Holder, n.group.Epoch = holder, transition("", "n2").GetEpoch()
		}
		var out bytes.Buffer
		code := run(
			t.Context(),
			[]string{"switchover", "stalled", "--to", "n2", "--endpoints", n.serve(t)},
			strings.NewReader(""),
			&out,
			&out,
		)
		if code != want || !strings.Contains(out.String(), holder) {
			t.Errorf("with %s as the primary: exit %d, want %d: %s", holder, code, want, &out)
		}
	}
}
