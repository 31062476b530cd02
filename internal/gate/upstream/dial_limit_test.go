// SPDX-License-Identifier: Apache-2.0

package upstream

import (
	"context"
	"errors"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestForward_LimitsDials(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials atomic.Int64
		peers := new(Peers)
		slowDial := func(ctx context.Context, _, address string) (net.Conn, error) {
			done, err := peers.awaitDialTurn(ctx, address)
			if err != nil {
				return nil, err
			}
			defer done()
			dials.Add(1)
			wait.Elapse(DialTimeout)
			return nil, errors.New("timeout")
		}
		peers.HTTP1 = Transport{newTransport(nil, peerIdle, slowDial)}

		var requests sync.WaitGroup
		ctx, leave := context.WithCancel(t.Context())
		send := func(node string, through func(*http.Request) (*http.Response, error)) {
			req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+node, nil)
			requests.Go(func() {
				if res, err := through(req); err == nil {
					res.Body.Close()
				} else if Failure(err).Started {
					t.Errorf("%v counts as started", err)
				}
			})
		}
		forward := func(req *http.Request) (*http.Response, error) { return peers.Forward(req, false) }
		expect := func(what string, want int64) {
			t.Helper()
			synctest.Wait()
			if got := dials.Swap(0); got != want {
				t.Errorf("%s: %d dials, want %d", what, got, want)
			}
		}

		for range 3 * maxDials {
			send("n1", forward)
		}
		expect("a burst", maxDials)
		send("n1", peers.HTTP1.RoundTrip)
		expect("a poll", 1)
		send("n2", forward)
		expect("another gate", 1)
		wait.Elapse(DialTimeout)
		expect("the next turn", maxDials)

		leave()
		requests.Wait()
		wait.Elapse(2 * DialTimeout)
		expect("the clients have left", 0)
	})
}
