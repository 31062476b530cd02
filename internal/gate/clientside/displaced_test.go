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
	"github.com/hastate/hastate/internal/gate/clientside/pool"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/peers"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/splice"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// newWaitingCall returns a balanced request that waits for n1, in a pool of n1 and n2 with the given
// reports. It needs synctest.
func newWaitingCall(t *testing.T, reports map[string]balance.Report) (*call, *pool.Pool) {
	t.Helper()
	request := newCall(t, new(cluster))
	request.Config.Cluster.Live.Members = func(string) []string { return []string{"n1", "n2"} }
	gates := peers.New(peers.Transport{Report: func(_ context.Context, node, _ string) (balance.Report, error) {
		return reports[node], nil
	}})
	t.Cleanup(gates.Close)
	p := pool.New(request.Config, "", nil, gates)
	p.PollAll()
	synctest.Wait()

	request.ID = "id"
	request.Copies.InUse = &request.Config.Kept
	request.gate.pools[""] = p
	request.out = httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", nil)
	request.balancing = p.NewRequest(request.Exchange, request.out, request)
	request.alternatives = &alternatives{}
	_, _ = request.beginAttempt(t.Context(), request.member("n1"), http.MethodPost)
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
			request, _ := newWaitingCall(t, nil)
			other := request.fork("")
			_, _ = other.beginAttempt(t.Context(), request.member("n2"), http.MethodPost)
			request.hedge = &hedge{
				call:         other,
				first:        request.attempt,
				waitingSince: request.attempt.WaitingSince(),
				cause:        exchange.ErrStalled,
				cancel:       func() {},
			}

			wait.Elapse(time.Minute)
			endNeedlessRace(request.attempt, inTrouble)
			if continues := request.hedge != nil; continues != inTrouble {
				t.Errorf("the first server is in trouble: %v, and the race continues: %v", inTrouble, continues)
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
				p.PollAll()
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
