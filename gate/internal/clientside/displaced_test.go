// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/attempts"
	"github.com/hastate/hastate/gate/internal/balance"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/peers"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/routing"
	"github.com/hastate/hastate/gate/internal/splice"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// newWaitingCall returns a balanced request that waits for n1, in a pool of n1 and n2 with the given
// reports. It needs synctest.
func newWaitingCall(t *testing.T, reports map[string]balance.Report) (*call, *pool) {
	t.Helper()
	request := newCall(t, new(cluster))
	request.Config.Cluster.Live.Members = func(string) []string { return []string{"n1", "n2"} }
	gates := peers.New(peers.Transport{Report: func(_ context.Context, node, _ string) (balance.Report, error) {
		return reports[node], nil
	}})
	t.Cleanup(gates.Close)
	p := &pool{cfg: request.Config, gates: gates, queue: newQueue()}
	p.poll(0, 0)
	synctest.Wait()

	request.ID = "id"
	request.Copies.InUse = &request.Config.Kept
	request.gate.pools[""] = p
	request.out = httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
	request.balancing = &balanceState{}
	request.alternatives = &alternatives{}
	_, _ = request.beginAttempt(t.Context(), p.target("n1"), http.MethodPost)
	request.attempt.BeginWait(time.Now())
	return request, p
}

// addStream makes a request a stream that is between two servers.
func addStream(request *call) {
	parsed := dialect.Chat.Parse([]byte(`{"stream":true,"messages":[{"role":"user","content":"Hello"}]}`))
	var policy splice.Policy
	request.stream = &resumable{gate: request.gate, call: request, request: parsed, splicer: splice.New(parsed, policy)}
}

func TestEscape_OnlyAPossibleCauseIsLimited(t *testing.T) {
	for name, c := range map[string]struct{ foundStalled, awaitsProbe, leaves bool }{
		"its prompt may stall the server": {},
		"it came after the stall":         {foundStalled: true, leaves: true},
		"its prompt is not sent yet":      {awaitsProbe: true, leaves: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, nil)
			addStream(request)
			request.gate.assign(
				request,
				"n1",
				[]balance.Server{{Node: "n1", Report: balance.Report{Stalled: c.foundStalled}}},
			)
			request.awaitsProbe.Store(c.awaitsProbe)
			request.budget.SpendEscape()

			terms := raceTerms{
				mayWait:     true,
				canContinue: p.canContinue(balance.Report{}, []balance.Server{{Node: "n2"}}),
			}
			if left := request.escape(request.attempt, exchange.ErrStalled, terms); left != c.leaves {
				t.Errorf("%s: it leaves a second server: %v", name, left)
			}
		})
	}
}

func TestEscape_ASecondAttemptLeavesWhileItAwaitsAProbe(t *testing.T) {
	for _, awaitsProbe := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, nil)
			addStream(request)
			request.awaitsProbe.Store(awaitsProbe)
			request.budget.SpendEscape()
			second := &exchange.Attempt{Request: request.Copy()}
			second.Start(t.Context(), attempts.Balanced)
			defer second.End()
			second.BeginWait(time.Now())

			terms := raceTerms{
				mayWait:     true,
				canContinue: p.canContinue(balance.Report{}, []balance.Server{{Node: "n2"}}),
			}
			if left := request.escape(second, exchange.ErrStalled, terms); left != awaitsProbe {
				t.Errorf("it leaves: %v, and awaits a probe: %v", left, awaitsProbe)
			}
		})
	}
}

func TestSuspect_WaitsForASecondServer(t *testing.T) {
	named := balance.Causes("").With("id")
	for name, c := range map[string]struct {
		report balance.Report
		// lastReport and failure are times since the request was sent.
		lastReport, failure time.Duration
		waits               bool
	}{
		"the server fails early":        {balance.Report{}, 6 * time.Second, 20 * time.Second, true},
		"the gate misses its clearance": {balance.Report{}, 6 * time.Second, 30 * time.Second, false},
		"it is named until the failure": {balance.Report{}, 29 * time.Second, 30 * time.Second, true},
		"it is a long prompt":           {balance.Report{LongPrompt: named}, 6 * time.Second, time.Minute, true},
		"the front end is blocked":      {balance.Report{Blocked: true}, 6 * time.Second, time.Minute, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, map[string]balance.Report{"n2": {Accepting: true}})
			c.report.Causes = named
			others := []balance.Server{{Node: "n2"}, {Node: "n3", Report: balance.Report{Blocked: true}}}

			wait.Elapse(c.lastReport)
			request.gate.raceStalled(p, "n1", []*exchange.Attempt{request.attempt}, time.Now(), c.report, others)
			wait.Elapse(c.failure - c.lastReport)
			request.gate.awaitSecondServer(t.Context(), request)
			if held := request.Result.Held; (held > 0) != c.waits {
				t.Errorf("%s: it waited for %v", name, held)
			}
		})
	}
}

func TestSuspect_StaysUntilItsNextServerCouldKnowOfABlock(t *testing.T) {
	for name, c := range map[string]struct {
		wasSuspect, blocked bool
		waited              time.Duration
		raced               bool
	}{
		"a health check may still time out": {wasSuspect: true, waited: 4 * time.Second},
		"none has timed out":                {wasSuspect: true, waited: 8 * time.Second, raced: true},
		"another request has blocked it":    {wasSuspect: true, blocked: true, waited: 4 * time.Second, raced: true},
		"it has never been a suspect":       {waited: 4 * time.Second, raced: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, nil)
			request.Idempotent = true
			request.wasSuspect.Store(c.wasSuspect)
			wait.Elapse(c.waited)

			running := []*exchange.Attempt{request.attempt}
			others := []balance.Server{{Node: "n2"}}
			request.gate.raceStalled(p, "n1", running, time.Now(), balance.Report{Blocked: c.blocked}, others)
			if raced := !request.nextRace.IsZero(); raced != c.raced {
				t.Errorf("%s: it is raced: %v", name, raced)
			}
		})
	}
}

func TestDrain_APossibleCauseStaysOnABlockedServer(t *testing.T) {
	works := balance.Server{Node: "n2"}
	blocked := balance.Server{Node: "n3", Report: balance.Report{Blocked: true}}
	for name, c := range map[string]struct {
		blocked bool
		others  []balance.Server
		leaves  bool
	}{
		"its server responds":     {false, []balance.Server{works}, true},
		"one other server":        {true, []balance.Server{works}, false},
		"only one other responds": {true, []balance.Server{works, blocked}, false},
		"two other servers":       {true, []balance.Server{works, {Node: "n3"}}, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, nil)
			request.resendAllowed = true
			request.Info.Streams = true

			p.leaveDraining([]*exchange.Attempt{request.attempt}, balance.Report{Blocked: c.blocked}, c.others)
			if left := request.Cause() != nil; left != c.leaves {
				t.Errorf("%s: it has left: %v", name, left)
			}
		})
	}
}

func TestDrain_TheSuspectOfAnEarlierStallStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		request, p := newWaitingCall(t, nil)
		request.resendAllowed = true
		request.Info.Streams = true
		running := []*exchange.Attempt{request.attempt}
		others := []balance.Server{{Node: "n2"}}

		wait.Elapse(balance.StallTime)
		stalled := balance.Report{Causes: balance.Causes("").With(request.ID)}
		request.gate.raceStalled(p, "n1", running, time.Now(), stalled, others)
		endNeedlessRace(request.attempt, false) // as on a server that seems to work

		p.leaveDraining(running, balance.Report{}, others)
		if cause := request.Cause(); cause != nil {
			t.Errorf("it has left for the last server: %v", cause)
		}
	})
}

func TestDrain_ALongPromptStaysOnceItMayBeRunning(t *testing.T) {
	for waited, stays := range map[time.Duration]bool{time.Second: false, time.Minute: true} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, nil)
			request.resendAllowed = true
			request.Info.Streams = true
			request.Length = balance.MinLongPrompt

			wait.Elapse(waited)
			p.leaveDraining([]*exchange.Attempt{request.attempt}, balance.Report{}, []balance.Server{{Node: "n2"}})
			if cause := request.Cause(); (cause == nil) != stays {
				t.Errorf("after %v, it is canceled by %v", waited, cause)
			}
		})
	}
}

func TestRace_ALongSecondAttemptOutlastsTheStall(t *testing.T) {
	for ran, continues := range map[time.Duration]bool{time.Second: false, 10 * time.Second: true} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, nil)
			request.Info.Generates = true
			other := request.fork("")
			_, _ = other.beginAttempt(t.Context(), p.target("n2"), http.MethodPost)
			request.second = &secondAttempt{
				call:         other,
				first:        request.attempt,
				waitingSince: request.attempt.WaitingSince(),
				cause:        exchange.ErrStalled,
				cancel:       func() {},
			}

			wait.Elapse(ran)
			endNeedlessRace(request.attempt, false)
			if got := request.second != nil; got != continues {
				t.Errorf("after %v, it continues: %v", ran, got)
			}
		})
	}
}

func TestPool_FollowsTheLoadOfOtherGatesBetweenRequests(t *testing.T) {
	for name, c := range map[string]struct {
		shared  bool
		pause   time.Duration
		follows bool
	}{
		"a pause in a chat": {true, 15 * time.Second, true},
		"no other gate":     {false, 15 * time.Second, false},
		"an idle gate":      {true, time.Minute, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			reports := map[string]balance.Report{}
			_, p := newWaitingCall(t, reports)
			p.lastUsed.Store(time.Now().UnixNano())

			// The load grows by one in each round.
			missed := 0
			for load := range int(c.pause / reportInterval) {
				reports["n2"] = balance.Report{Accepting: true, Shared: c.shared, Running: load}
				wait.Elapse(reportInterval)
				p.refresh(time.Now())
				synctest.Wait()
				missed = max(missed, load-p.report("n2").Running)
			}
			if follows := missed <= 1; follows != c.follows {
				t.Errorf("%s: its report was up to %d rounds old", name, missed)
			}
		})
	}
}

func TestContinuation_ItsLimitGrowsWithTheWindow(t *testing.T) {
	for name, c := range map[string]struct {
		limit, laterWindow int
		want               string
	}{
		"the window grows":            {16, 100, "100"},
		"the window shrinks":          {16, 5, "16"},
		"an urgent request":           {32, 100, "116"},
		"the share of a conversation": {4, 100, "4"},
	} {
		synctest.Test(t, func(t *testing.T) {
			reports := map[string]balance.Report{"n1": {Accepting: true, Window: 16}}
			request, p := newWaitingCall(t, reports)
			addStream(request)
			request.balancing.Limit = c.limit
			request.gate.setGateHeaders(request.out.Header, request, request.target)

			// Preparing the continuation reads the server's version. A report comes at that moment.
			request.Config.Cluster.Live.Model = func(_, _ string) string {
				reports["n1"] = balance.Report{Accepting: true, Window: c.laterWindow}
				p.poll(0, 0)
				synctest.Wait()
				return "v1"
			}
			failure := request.gate.beforeSend(request, request.target, request.out)
			placement, _ := url.ParseQuery(request.out.Header.Get(protocol.HeaderBalance))
			if failure != nil || placement.Get("limit") != c.want {
				t.Errorf("%s: the limit is %s, want %s (%v)", name, placement.Get("limit"), c.want, failure)
			}
		})
	}
}

func TestPool_ExpectsOnlyServersThatHaveLatelyWorkedTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reports := map[string]balance.Report{}
		_, p := newWaitingCall(t, reports)
		for _, step := range []struct {
			name     string
			n1, n2   bool
			duration time.Duration
			want     int64
		}{
			{"a spare replaces a member that is down", false, true, time.Minute, 1},
			{"both work", true, true, time.Minute, 2},
			{"both are down", false, false, 2 * routing.MaxStartWait, 2},
			{"one is still starting", true, false, routing.MaxStartWait / 2, 2},
			{"it stays away", true, false, routing.MaxStartWait, 1},
		} {
			reports["n1"] = balance.Report{Accepting: step.n1}
			reports["n2"] = balance.Report{Accepting: step.n2}
			for range step.duration / idleInterval {
				wait.Elapse(idleInterval)
				p.refresh(time.Now())
				synctest.Wait()
			}
			if got := p.usualSize.Load(); got != step.want {
				t.Errorf("%s: %d servers are expected, want %d", step.name, got, step.want)
			}
		}
	})
}
