// SPDX-License-Identifier: Apache-2.0

package server_test

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/server"
)

func (n *node) announceDrain() { n.want(n.send(&pb.PromoteRequest{Epoch: 1, Draining: true}, 0), nil) }

func TestDraining_FollowsTheRenewals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		n.want(n.promote(1), nil)
		_, lease, _ := n.begin()
		wantDraining := func(want bool) {
			t.Helper()
			got := false
			select {
			case <-lease.Draining():
				got = true
			default:
			}
			if got != want {
				t.Fatalf("draining is %t", got)
			}
		}
		wantDraining(false)
		n.announceDrain()
		wantDraining(true)
		n.want(n.request(), nil)  // the gate has sent it before the drain
		n.want(n.promote(1), nil) // the switchover is canceled
		wantDraining(false)
	})
}

func TestDrain_EndsOnlyIdleSubscriptions(t *testing.T) {
	for _, c := range []struct {
		method, event string
		ends          bool
	}{
		{http.MethodGet, ": idle\n\n", true},
		{http.MethodGet, "data: token\n\n", false},
		{http.MethodPost, ": thinking\n\n", false},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newNode(t, server.Config{})
			n.want(n.promote(1), nil)
			n.announceDrain()
			handler := n.Handler(func(w http.ResponseWriter, r *http.Request, _ *server.Lease) error {
				w.Header().Set("Content-Type", "text/event-stream")
				for i := 0; i < 10 && r.Context().Err() == nil; i++ {
					fmt.Fprint(w, c.event)
					wait.Elapse(time.Second)
				}
				return nil
			})
			defer func() {
				if aborted := recover() != nil; aborted != c.ends {
					t.Errorf("%v: aborted is %t", c, aborted)
				}
			}()
			handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(c.method, "/", nil))
		})
	}
}

func TestDrain_ClosesAWebSocketAfterItsAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		n.want(n.promote(1), nil)
		conn := n.post(0, n.Handler(func(w http.ResponseWriter, _ *http.Request, _ *server.Lease) error {
			socket, input, err := http.NewResponseController(w).Hijack()
			if err != nil {
				return err
			}
			_, _ = input.ReadString('?')
			wait.Elapse(5 * time.Second)
			_, err = fmt.Fprint(socket, "answer")
			return err
		}))
		wait.Elapse(time.Second) // until the handler reads
		fmt.Fprint(conn, "question?")
		n.announceDrain()
		n.want(conn.SetReadDeadline(time.Now().Add(8*time.Second)), nil)
		if got, err := io.ReadAll(conn); string(got) != "answer" || err != nil {
			t.Errorf("got %q, %v", got, err)
		}
	})
}

func TestSessions_WithoutAClientFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t, server.Config{})
		n.want(n.promote(1), nil)
		ctx, lease, _ := n.begin()
		_, err := lease.Sessions().Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: "a"}})
		n.wantText(err, "Config.Client")
		_, err = lease.Sessions().Conversation("a", client.ConversationOptions{}).Len(ctx)
		n.want(err, hastate.ErrInvalid)
	})
}
