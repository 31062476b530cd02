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

	"github.com/hastate/hastate/internal/gate/balance"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/splice"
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

func TestRace_EndsWhenTheFirstServerRecovers(t *testing.T) {
	for _, inTrouble := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			request, p := newWaitingCall(t, nil)
			other := request.fork("")
			_, _ = other.beginAttempt(t.Context(), p.target("n2"), http.MethodPost)
			request.second = &secondAttempt{
				call:         other,
				first:        request.attempt,
				waitingSince: request.attempt.WaitingSince(),
				cause:        exchange.ErrStalled,
				cancel:       func() {},
			}

			wait.Elapse(time.Minute)
			endNeedlessRace(request.attempt, inTrouble)
			if continues := request.second != nil; continues != inTrouble {
				t.Errorf("the first server is in trouble: %v, and the race continues: %v", inTrouble, continues)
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
