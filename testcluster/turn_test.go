// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/server"
)

// thinking is how long the model of takeTurn works.
const thinking = time.Second

// takeTurn stores a question and a reply in the conversation "chat". These tests follow
// python/tests/test_turns.py.
func takeTurn(w http.ResponseWriter, r *http.Request, lease *server.Lease) error {
	chat := lease.Sessions().Conversation("chat", client.ConversationOptions{Labels: map[string]string{"user": "1"}})
	text := r.FormValue("text")
	if _, err := chat.Append(r.Context(), []byte(text)); err != nil {
		return err
	}
	if text == "stream" {
		w.Header().Set("Content-Type", "text/event-stream")
		for _, event := range []string{"data: one\n\n", "data: [DONE]\n\n"} {
			fmt.Fprint(w, event)
			w.(http.Flusher).Flush()
		}
	}
	wait.Elapse(thinking)
	length, err := chat.Append(r.Context(), []byte("reply"))
	switch {
	case err != nil, text == "stream":
		return err
	case text == "crash":
		return errors.New(text)
	case text == "refuse":
		w.WriteHeader(http.StatusForbidden)
	}
	size, _ := strconv.Atoi(r.FormValue("size"))
	_, err = fmt.Fprint(w, length, " ", rand.Text(), strings.Repeat(".", size))
	return err
}

// turnHosts is a cluster whose servers run takeTurn, and get their client from their node.
type turnHosts struct {
	*Cluster

	t       *testing.T
	primary *Member
	web     *http.Client
}

func withTurns(t *testing.T, test func(*testing.T, *turnHosts)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true, Configure: func(c *node.Config) {
			s := server.New(server.Config{Turns: []string{"POST:/turns/*"}, Logger: c.Logger})
			t.Cleanup(func() { succeeds(t)(nil, s.Close()) })
			c.Gate.Listen = newAddress(t)
			c.Instances = []node.InstanceConfig{{
				Group:   hastate.DefaultGroup,
				Address: httpServer(t, s.Handler(takeTurn)).Listener.Addr().String(),
				Attach:  adapter.Config{Kind: adapter.KindGRPC, Service: s.Service()},
			}}
		}})
		h := &turnHosts{Cluster: c, t: t, primary: awaitServing(t, c)}
		h.web = &http.Client{Transport: &http.Transport{DialContext: gatetest.DialContext, DisableKeepAlives: true}}
		wait.Elapse(time.Second) // until the gates know the kind of server
		test(t, h)
	})
}

// post sends a request to a standby's gate. It does not retry.
func (h *turnHosts) post(path string, headers ...string) (*http.Response, string) {
	url := "http://" + h.Others(h.primary)[0].Config().Gate.Listen + path
	req, _ := http.NewRequestWithContext(h.t.Context(), http.MethodPost, url, nil)
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := h.web.Do(req)
	if err != nil {
		return &http.Response{}, err.Error()
	}
	defer func() { _ = res.Body.Close() }()
	body, _ := io.ReadAll(res.Body) // a stream may be cut
	return res, string(body)
}

func (h *turnHosts) wantStatus(want int, path string, headers ...string) (http.Header, string) {
	h.t.Helper()
	res, body := h.post(path, headers...)
	if res.StatusCode != want {
		h.t.Errorf("%s: got %d %.200s, want %d", path, res.StatusCode, body, want)
	}
	return res.Header, body
}

func (h *turnHosts) wantChat(want string) {
	h.t.Helper()
	wantItems(
		h.t,
		h.Client().Sessions("").Conversation("chat", client.ConversationOptions{}),
		bytes.Fields([]byte(want))...)
}

func TestTurn_ARepeatGetsTheStoredResponse(t *testing.T) {
	withTurns(t, func(t *testing.T, h *turnHosts) { //nolint:thelper // the body of the test
		const key, path = "Idempotency-Key", "/turns/a?text=one&size=100000"
		var first string
		var running sync.WaitGroup
		running.Go(func() { _, first = h.wantStatus(200, path, key, "k", "X-Request-Id", "1") })
		wait.Elapse(thinking / 2)
		h.wantChat("")
		h.wantStatus(409, path, key, "k")
		_, sameAttempt := h.wantStatus(200, path, key, "k", "X-Request-Id", "1")
		running.Wait()
		header, again := h.wantStatus(200, path, key, `"k"`)
		if again != first || sameAttempt != first || header.Get("Idempotent-Replayed") != "true" {
			t.Errorf("got %.40q, %.40q and %.40q with %v", first, sameAttempt, again, header)
		}
		h.wantStatus(422, "/turns/a?text=two", key, "k")
		h.wantStatus(403, "/turns/a?text=refuse")
		h.wantStatus(500, "/turns/a?text=crash")
		h.wantChat("one reply")

		sessions := h.Client().Sessions("")
		stored := storedSessions(t, sessions)
		for _, session := range stored {
			if session.GetLabels()["user"] != "1" ||
				strings.HasPrefix(session.GetId(), "turn") == (session.GetTtlMs() == 0) {
				t.Errorf(
					"%s has the labels %v and the TTL %d",
					session.GetId(),
					session.GetLabels(),
					session.GetTtlMs(),
				)
			}
		}
		h.wantStatus(200, path, key, "k", "Authorization", "Bearer other")
		h.wantChat("one reply one reply")

		// Every later version must read this record, and Python reads the same.
		record, err := os.ReadFile("../server/testdata/turn-v1.txt")
		succeeds(t)(nil, err)
		session := &pb.Session{Id: "turn/7bad19885e442d0ca16322eeb0d99cd8", Value: record}
		succeeds(t)(sessions.Put(t.Context(), &pb.PutRequest{Session: session}))
		if _, body := h.wantStatus(201, "/turns/fixture?text=one", key, "fixture"); body != "stored\n" {
			t.Errorf("the fixture gives %q", body)
		}
	})
}

func TestTurn_ThePrimaryDiesInTheMiddle(t *testing.T) {
	withTurns(t, func(t *testing.T, h *turnHosts) { //nolint:thelper // the body of the test
		var running sync.WaitGroup
		running.Go(func() { h.wantStatus(200, "/turns/a?text=turn") })
		running.Go(func() {
			header, _ := h.wantStatus(502, "/plain?text=plain")
			if header.Get("X-Should-Retry") != "false" {
				t.Errorf("a request that has written is invited to retry: %v", header)
			}
		})
		running.Go(func() {
			_, events := h.wantStatus(200, "/turns/a?text=stream")
			if !strings.Contains(events, "stream aborted") || strings.Contains(events, "[DONE]") {
				t.Errorf("the stream is %q", events)
			}
		})
		wait.Elapse(thinking / 2)
		h.primary.Crash()
		running.Wait()
		h.wantChat("plain turn reply")
	})
}

func TestTransaction(t *testing.T) {
	withSessions(t, func(t *testing.T, s *client.Sessions) { //nolint:thelper // the body of the test
		ok, outside := succeeds(t), t.Context()
		chat := s.Conversation("chat", client.ConversationOptions{})
		log := s.Conversation("log", client.ConversationOptions{})
		one, two, large := []byte("one"), []byte("two"), bytes.Repeat([]byte("x"), 700_000)

		// An append follows that of a faster writer.
		ok(chat.Append(outside, one))
		ctx, transaction := s.Begin(outside)
		ok(chat.Append(ctx, large))
		ok(log.Append(ctx, one))
		ok(chat.Append(outside, two))
		wantItems(t, log)
		ok(nil, transaction.Commit(ctx))
		wantItems(t, chat, one, two, large)

		// An edit of items that have changed fails, and so do the other writes.
		ctx, transaction = s.Begin(outside)
		ok(nil, log.Clear(ctx))
		_, _, err := chat.Pop(ctx)
		ok(nil, err)
		ok(chat.Append(outside, two))
		if err := transaction.Commit(ctx); !errors.Is(err, hastate.ErrConflict) {
			t.Fatalf("got %v", err)
		}
		if _, err := chat.Append(ctx, one); err == nil {
			t.Error("a write after the failure is stored by itself")
		}
		wantItems(t, log, one)

		// Reads see the writes, and no chunk is left behind.
		ctx, transaction = s.Begin(outside)
		ok(nil, log.ClearAt(ctx, 1))
		ok(nil, chat.ReplaceTail(ctx, func([][]byte) (int, [][]byte) { return 1, [][]byte{two} }))
		if last, err := chat.Last(ctx, 1); err != nil || len(last) != 1 || !bytes.Equal(last[0], two) {
			t.Errorf("the newest item is %.20q, %v", last, err)
		}
		ok(nil, transaction.Commit(ctx))
		wantItems(t, chat, one, two)
		wait.Elapse(time.Minute) // the leader deletes them
		if left := len(storedSessions(t, s)); left != 2 {
			t.Errorf("%d sessions are left", left)
		}

		// A summary does not overwrite a newer item.
		ctx, transaction = s.Begin(outside)
		ok(nil, chat.Clear(ctx))
		ok(chat.Append(ctx, []byte("summary")))
		ok(chat.Append(outside, one))
		if err := transaction.Commit(ctx); !errors.Is(err, hastate.ErrConflict) {
			t.Errorf("got %v", err)
		}
		wantItems(t, chat, one, two, one)
	})
}
