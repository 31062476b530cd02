// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/hastate/hastate/internal/base/sockets"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Who fails a group over means one primary: it is in the question, or named by --from.
func TestFailover_From(t *testing.T) {
	for _, tc := range []struct {
		args string
		code int
		want string
	}{
		{"chat --force", exitUsage, `take group "chat" from n1, its primary under epoch 41?`},
		{"chat --force --from n1 --yes", exitOK, "kernel update"},
		{
			"chat --force --from n2 --yes",
			exitFailed,
			`group "chat" is not with n2: it is with n1, its primary under epoch 41`,
		},
		{"chat --yes --from=", exitUsage, "leave --from out"},
	} {
		code, stdout, stderr := runHere(t, nil,
			append([]string{"failover", "--endpoints", newFakeNode().serve(t)}, strings.Fields(tc.args)...)...)
		if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
			t.Errorf("%s: exit code %d, %s%s", tc.args, code, stdout, stderr)
		}
	}
}

// Who types a failover just after another one mostly means the primary before.
func TestFailover_JustAfterAnother(t *testing.T) {
	const (
		took       = `group "chat" has failed over `
		advice     = "to fail over from n1 too, repeat it with --from n1 --yes"
		done       = "kernel update"
		byItself   = pb.TransitionKind_TRANSITION_KIND_FAILOVER
		byHand     = pb.TransitionKind_TRANSITION_KIND_FORCED
		switchover = pb.TransitionKind_TRANSITION_KIND_SWITCHOVER
	)
	moved := func(kind pb.TransitionKind, epoch uint64, ago time.Duration) *pb.Transition {
		return &pb.Transition{
			Group:         "chat",
			Kind:          kind,
			From:          "n0",
			To:            "n1",
			Epoch:         epoch,
			Reason:        "lease expired",
			GrantedUnixMs: time.Now().Add(-ago).UnixMilli(),
		}
	}
	lately := moved(byItself, 41, 4*time.Second)
	for name, tc := range map[string]struct {
		args    string
		history []*pb.Transition
		vacant  bool
		code    int
		want    string
	}{
		"the cluster was faster": {"--yes", []*pb.Transition{lately}, false, exitFailed, took},
		"what to do":             {"--yes", []*pb.Transition{lately}, false, exitFailed, advice},
		"nobody to ask":          {"", []*pb.Transition{lately}, false, exitFailed, advice},
		"a second try": {
			"--yes",
			[]*pb.Transition{moved(byHand, 41, time.Second), moved(byItself, 30, time.Hour)},
			false,
			exitFailed,
			took,
		},
		"who has to go is named": {"--yes --from n1", []*pb.Transition{lately}, false, exitOK, done},
		"who is next is named":   {"--yes --to n2", []*pb.Transition{lately}, false, exitOK, done},
		"it goes to and fro": {
			"--yes",
			[]*pb.Transition{lately, moved(byItself, 30, 9*time.Second)},
			false,
			exitOK,
			done,
		},
		"after a switchover": {
			"--yes",
			[]*pb.Transition{moved(switchover, 41, 4*time.Second)},
			false,
			exitOK,
			done,
		},
		"two minutes later": {
			"--yes",
			[]*pb.Transition{moved(byItself, 41, 2*time.Minute)},
			false,
			exitOK,
			done,
		},
		"the clock of the leader is an hour on": {
			"--yes",
			[]*pb.Transition{moved(byItself, 41, -time.Hour)},
			false,
			exitOK,
			done,
		},
		"the group has moved on": {
			"--yes",
			[]*pb.Transition{moved(byItself, 40, 4*time.Second)},
			false,
			exitOK,
			done,
		},
		"it is lost again": {"--yes", []*pb.Transition{lately}, true, exitOK, done},
	} {
		n := newFakeNode()
		n.history = tc.history
		if tc.vacant {
			n.group.Holder = ""
		}
		code, stdout, stderr := runHere(t, nil,
			append([]string{"failover", "chat", "--force", "--endpoints", n.serve(t)}, strings.Fields(tc.args)...)...)
		if code != tc.code || !strings.Contains(stdout+stderr, tc.want) {
			t.Errorf("%s: exit code %d, %s%s", name, code, stdout, stderr)
		}
	}
}

// Who is rid of a primary by an automatic failover does not lose the next one, too: what is meant
// is known before a leader has to answer. If that is silent another has to answer all the same, or
// else the order could go to one that is frozen.
func TestFailover_MovedOnMeanwhile(t *testing.T) {
	for _, tc := range []struct {
		args, answers string
		waits         bool // for a leader
	}{
		{"failover chat --yes", "n1", false}, // it leads
		{"failover chat --yes", "n2", true},
		{"failover --yes", "n1", true}, // it looks for the group default
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNode()
			n.id, n.movedTo, n.groups = tc.answers, 52, []string{"chat"}
			code, stdout, stderr := runHere(t, nil,
				append(strings.Fields(tc.args), "--endpoints", frozen(t)+","+n.serve(t))...)
			waited := n.group.GetEpoch() == n.movedTo
			if code != exitFailed ||
				!strings.Contains(stderr, "the group has moved on since epoch 41") ||
				waited != tc.waits {
				t.Fatalf("%+v: exit code %d, a leader was waited for: %v, %s%s", tc, code, waited, stdout, stderr)
			}
		})
	}
}

// frozen is the address of a process that is stopped: its kernel accepts for it.
func frozen(t *testing.T) string {
	t.Helper()
	l, err := sockets.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() }) // nothing was written to it
	return l.Addr().String()
}

// hungUp is called when a client has got what it wanted and has closed its connection.
type hungUp struct{ f func() }

func (hungUp) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (hungUp) HandleRPC(context.Context, stats.RPCStats)                         {}
func (hungUp) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (h hungUp) HandleConn(_ context.Context, s stats.ConnStats) {
	if _, end := s.(*stats.ConnEnd); end {
		h.f()
	}
}

// Others hear of a change later than the leader, and may answer sooner.
func TestFirstStatus(t *testing.T) {
	leader, follower, alone := newFakeNode(), newFakeNode(), newFakeNode()
	follower.id, alone.id, alone.leaderless = "n2", "n3", true
	told := make(chan struct{})
	followedBy := follower.serve(t, grpc.StatsHandler(hungUp{sync.OnceFunc(func() { close(told) })}))
	ledBy := leader.serve(
		t,
		grpc.UnaryInterceptor(
			func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
				<-told
				return handle(ctx, req)
			},
		),
	)
	aloneAt := alone.serve(t)
	for _, tc := range []struct {
		endpoints         []string
		forAny, forLeader time.Duration
		want              string
	}{
		{[]string{frozen(t), followedBy, aloneAt, ledBy}, time.Minute, time.Minute, ledBy},
		{[]string{frozen(t), followedBy}, time.Minute, time.Millisecond, followedBy},
		{[]string{aloneAt}, time.Minute, time.Minute, aloneAt},
		{[]string{frozen(t)}, time.Millisecond, time.Minute, ""},
	} {
		a := &app{target: target{Endpoints: tc.endpoints}}
		if err := a.locate(); err != nil {
			t.Fatal(err)
		}
		a.options.AttemptTimeout = time.Minute
		from, st := a.firstStatus(t.Context(), tc.forAny, tc.forLeader)
		if from != tc.want || (st == nil) != (tc.want == "") {
			t.Errorf("%v: %q has answered with %v", tc.endpoints, from, st)
		}
	}
}

// A node that has lost its data may be much closer than the others.
func TestFirstStatus_WaitsForANodeThatKnowsTheMembers(t *testing.T) {
	empty, member := newFakeNode(), newFakeNode()
	empty.id, empty.leaderless, empty.lost = "n2", true, true
	member.leaderless = true
	answered := make(chan struct{})
	emptyAt := empty.serve(t, grpc.StatsHandler(hungUp{sync.OnceFunc(func() { close(answered) })}))
	memberAt := member.serve(t, grpc.UnaryInterceptor(
		func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			<-answered
			return handle(ctx, req)
		},
	))

	a := &app{target: target{Endpoints: []string{emptyAt, memberAt, frozen(t)}}}
	if err := a.locate(); err != nil {
		t.Fatal(err)
	}
	a.options.AttemptTimeout = time.Hour
	if from, status := a.firstStatus(t.Context(), time.Hour, 0); from != memberAt {
		t.Errorf("%q has answered with %v", from, status)
	}
}

func TestFailoverQuestion(t *testing.T) {
	for want, g := range map[string]*pb.Group{
		`group "chat" has no primary now: promote an instance?`: {Name: "chat", LastHolder: "n1", Epoch: 7},
		`take group "chat" from n2, which is being promoted under epoch 8? in-flight requests may be lost`: {
			Name: "chat", Phase: pb.GroupPhase_GROUP_PHASE_GRANTED, Holder: "n2", Epoch: 8,
		},
	} {
		if got := failoverQuestion(g); got != want {
			t.Errorf("%s", got)
		}
	}
}

// A node that was cut off, or removed, comes first among the endpoints: it is no reason to say that
// nobody leads.
func TestStatus_OfOneThatIsCutOff(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	leader, alone := newFakeNode(), newFakeNode()
	alone.id, alone.leaderless = "n3", true
	aloneAt, ledBy := alone.serve(t), leader.serve(t)
	for _, args := range [][]string{{"status"}, {"leader", "show"}} {
		code, out, errs := hactl(t, append(args, "--endpoints", aloneAt+","+ledBy)...)
		if code != exitOK || !strings.Contains(out, leader.id) {
			t.Errorf("%v: exit code %d, %s%s", args, code, out, errs)
		}
		if code, _, _ := hactl(t, append(args, "--endpoints", aloneAt)...); code != exitNoLeader {
			t.Errorf("%v of the one alone: exit code %d", args, code)
		}
	}
}
