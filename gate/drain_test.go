// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/serverside"
)

// drainLeft is a drain whose timeout is always the same time away.
type drainLeft struct {
	context.Context
	left time.Duration
}

func (d drainLeft) Deadline() (time.Time, bool) { return time.Now().Add(d.left), true }

func (n *node) drain() *serverside.Server { return n.gate.server.Server("default") }

func TestDrain_WithUnmovableRequest(t *testing.T) {
	const tools = `,"tools":[{"type":"function","function":{"name":"f"}}]`
	for name, c := range map[string]struct {
		fields string
		left   time.Duration
		moves  bool
	}{
		"text runs on":                        {"", 9 * time.Second, false},
		"text moves before the timeout":       {"", time.Second, true},
		"a tool call may follow":              {tools, 9 * time.Second, true},
		"the wait would exceed the hold time": {tools, time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w, mux := newWorld(t), http.NewServeMux()
				mux.Handle("/", newHalfway(t, 12))
				mux.HandleFunc("/job", func(w http.ResponseWriter, r *http.Request) {
					respond(w, r, "text/plain", "started")
					<-r.Context().Done()
				})
				old, next := w.add("n1", mux), w.add("n2", newHalfway(t, 0), inferenceGroup)
				w.setStandbys("n2")
				w.serve(old, 7)
				job, err := browser(t).Get("http://" + next.address + "/job")
				if err != nil {
					t.Fatal(err)
				}
				defer job.Body.Close()
				d := old.drain()
				movable := func() int64 { return int64(d.AskToMove(t.Context(), "n2", protocol.DrainCount)) }
				got, err := interrupted(t, next, chatPath, completion(chatPath, c.fields), func() {
					until(t, equals("movable streams", movable, 1))
					old.hold(0, false)
					d.MoveStreams(drainLeft{t.Context(), c.left})
					if moved := movable() == 0; moved != c.moves {
						t.Errorf("moved: %v", moved)
					}
					w.serve(next, 9)
				})
				if err != nil || !strings.HasSuffix(got, "data: [DONE]\n\n") {
					t.Errorf("%v after %s", err, got)
				}
			})
		})
	}
}

// A stream in the server's queue moves too, and that does not use up its one retry.
func TestDrain_MovesQueuedStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int64
		w, mux := newWorld(t), http.NewServeMux()
		mux.HandleFunc(chatPath, func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			switch calls.Add(1) {
			case 1:
				<-r.Context().Done()
			case 2:
				panic(http.ErrAbortHandler)
			default:
				respond(w, r, "text/event-stream", textChunk+lastChunks)
			}
		})
		old, next := w.add("n1", mux), w.add("n2", mux, inferenceGroup)
		w.setStandbys("n2")
		w.serve(old, 7)
		var client sync.WaitGroup
		defer client.Wait()
		client.Go(func() {
			if _, got, err := tryAsk(t, next, "POST", chatPath, completion(chatPath, "")); err != nil || got != textChunk+lastChunks {
				t.Errorf("%v after %s", err, got)
			}
		})
		until(t, equals("calls", calls.Load, 1))
		old.hold(0, false)
		old.drain().MoveStreams(t.Context())
		w.serve(next, 9)
	})
}
