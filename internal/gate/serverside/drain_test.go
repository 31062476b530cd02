// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// drainLeft is a drain whose timeout is always the same time away.
type drainLeft struct {
	context.Context
	left time.Duration
}

func (d drainLeft) Deadline() (time.Time, bool) { return time.Now().Add(d.left), true }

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
				w, mux := gatetest.NewWorld(t), http.NewServeMux()
				mux.Handle("/", gatetest.NewHalfway(t, 12))
				mux.HandleFunc("/job", func(w http.ResponseWriter, r *http.Request) {
					gatetest.Respond(w, r, "text/plain", "started")
					<-r.Context().Done()
				})
				old, next := w.Add("n1", mux), w.Add("n2", gatetest.NewHalfway(t, 0), gatetest.InferenceGroup)
				w.SetStandbys("n2")
				w.Serve(old, 7)
				job, err := gatetest.Browser(t).Get("http://" + next.Address + "/job")
				if err != nil {
					t.Fatal(err)
				}
				defer job.Body.Close()
				d := old.Server()
				movable := func() int64 { return int64(d.AskToMove(t.Context(), "n2", protocol.DrainCount)) }
				got, err := gatetest.Interrupted(
					t,
					next,
					gatetest.ChatPath,
					gatetest.Completion(gatetest.ChatPath, c.fields),
					func() {
						gatetest.Until(t, gatetest.Equals("movable streams", movable, 1))
						old.Hold(0, false)
						d.MoveStreams(drainLeft{t.Context(), c.left})
						if moved := movable() == 0; moved != c.moves {
							t.Errorf("moved: %v", moved)
						}
						w.Serve(next, 9)
					},
				)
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
		w, mux := gatetest.NewWorld(t), http.NewServeMux()
		mux.HandleFunc(gatetest.ChatPath, func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			switch calls.Add(1) {
			case 1:
				<-r.Context().Done()
			case 2:
				panic(http.ErrAbortHandler)
			default:
				gatetest.Respond(w, r, "text/event-stream", gatetest.TextChunk+gatetest.LastChunks)
			}
		})
		old, next := w.Add("n1", mux), w.Add("n2", mux, gatetest.InferenceGroup)
		w.SetStandbys("n2")
		w.Serve(old, 7)
		var client sync.WaitGroup
		defer client.Wait()
		client.Go(func() {
			_, got, err := gatetest.TryAsk(t, next, "POST", gatetest.ChatPath,
				gatetest.Completion(gatetest.ChatPath, ""))
			if err != nil || got != gatetest.TextChunk+gatetest.LastChunks {
				t.Errorf("%v after %s", err, got)
			}
		})
		gatetest.Until(t, gatetest.Equals("calls", calls.Load, 1))
		old.Hold(0, false)
		old.Server().MoveStreams(t.Context())
		w.Serve(next, 9)
	})
}

// A small request that is still on its way is nothing that a switchover has to wait for, and it
// goes to the next primary.
func TestSwitchover_HalfBody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1, n2 := w.Add("n1", gatetest.Tell("n1", nil)), w.Add("n2", gatetest.Tell("n2", nil))
		w.Serve(n1, 7)
		n1.ConnectInstance(t)
		v := gatetest.Visit(t, n1)
		v.Send("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 10\r\n\r\n01234")
		gatetest.Until(t, func() error {
			if n1.Requests() != 1 {
				return errors.New("the request is not there yet")
			}
			return nil
		})
		n1.Hold(0, false)
		wait.Holds(t, 50*time.Millisecond, n1.Rests)
		n1.Gate.Cut("default")
		w.Serve(n2, 8)
		v.Send("56789")
		v.Receives("POST", "n2 epoch=8 group=default 0123456789")
	})
}

// Who is cut by a planned change must not be told that a primary was lost.
func TestDrainIsOver_SaysWhatItWas(t *testing.T) {
	gatetest.TwoSteps(t, gatetest.Streaming(nil), func(t *testing.T, primary, entry *gatetest.Node) {
		t.Helper()
		res, _ := gatetest.OpenStream(t, entry)
		primary.Gate.Cut("default")
		primary.World.Serve(nil, 8) // the lease ends soon after
		text, err := io.ReadAll(res.Body)
		got := string(text)
		if err == nil ||
			strings.Count(got, "data: {") != 1 ||
			!strings.Contains(got, "stream aborted: "+exchange.ErrDrained.Error()+`"`) ||
			strings.Contains(got, protocol.DrainedEvent) {
			t.Errorf("%v, %q", err, got[max(0, len(got)-300):])
		}
	})
}

func TestSwitchover_FinishesAndHolds(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		stop := make(chan struct{})
		primary, entry := step.Start(t, gatetest.Streaming(stop))
		other := primary.World.Add("n9", gatetest.Tell("n9", nil))
		res, _ := gatetest.OpenStream(t, entry)
		primary.Hold(0, false) // it drains
		short, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		if err := primary.Gate.Drained(short, "default"); err == nil {
			t.Fatal("it is drained while a stream runs")
		}
		answer := make(chan string, 1)
		go func() {
			_, text, err := gatetest.TryAsk(t, entry, "POST", "/", "new")
			answer <- fmt.Sprint(text, err)
		}()
		gatetest.Until(t, func() error {
			if entry.Held() != 1 {
				return fmt.Errorf("%d requests are held", entry.Held())
			}
			return nil
		})
		stop <- struct{}{}
		if text, err := io.ReadAll(res.Body); err != nil || !strings.HasSuffix(string(text), "data: [DONE]\n\n") {
			t.Errorf("the running stream: %q, %v", text, err)
		}
		if err := primary.Gate.Drained(t.Context(), "default"); err != nil {
			t.Fatal(err)
		}
		primary.World.Serve(other, 12)
		if got := <-answer; got != "n9 epoch=12 group=default new<nil>" {
			t.Errorf("the held request: %q", got)
		}
	})
}

// The first server never finishes, so the drain ends only if the stream moves.
func TestDrain_MovesStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, entry := range []string{"n1", "n2"} {
			w := gatetest.NewWorld(t)
			old, next := w.Add(
				"n1",
				gatetest.NewHalfway(t, 12),
				gatetest.InferenceGroup,
			), w.Add("n2", gatetest.NewHalfway(t, 0), gatetest.InferenceGroup)
			w.SetStandbys("n2")
			w.Serve(old, 7)
			got, err := gatetest.Interrupted(
				t,
				w.Node(entry),
				gatetest.ChatPath,
				gatetest.Completion(gatetest.ChatPath, ""),
				func() {
					gatetest.Until(t, gatetest.Equals("movable streams", func() int64 {
						return int64(old.Server().AskToMove(t.Context(), entry, protocol.DrainCount))
					}, 1))
					old.Hold(0, false)
					if err := old.Gate.Drained(t.Context(), "default"); err != nil {
						t.Error(err)
					}
					w.Serve(next, 9)
				},
			)
			if err != nil || !strings.HasSuffix(gatetest.Normalize(t, got), "data: [DONE]\n\n") {
				t.Errorf("through %s: %v after %s", entry, err, got)
			}
			if lines := w.Node(entry).Gate.Warnings(); len(lines) > 0 {
				t.Errorf("status: %q", lines)
			}
		}
	})
}

// A fallback changes nothing about a drain: the stream moves, and need not wait for the next primary.
func TestDrain_AStreamContinuesAtTheFallback(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		old := w.Add("n1", gatetest.NewHalfway(t, 15), func(c *proxy.Config) { c.Instances[0].SurvivesDemotion = true })
		w.Add("n2", gatetest.NewHalfway(t, 0))
		entry := w.Add("n3", nil, func(c *proxy.Config) {
			c.Resume = resume.Always
			c.Fallback = &proxy.Fallback{Targets: []string{proxy.FallbackStandby}}
		})
		w.Serve(old, 7)
		w.SetStandbys("n2")

		request := gatetest.Completion(gatetest.ChatPath, "")
		got, err := gatetest.Interrupted(t, entry, gatetest.ChatPath, request, func() {
			old.Hold(0, false)
			if err := old.Gate.Drained(t.Context(), "default"); err != nil {
				t.Error(err)
			}
		})
		if err != nil || !strings.Contains(got, ": X-Ha-Fallback: standby\n") || !strings.HasSuffix(got, "[DONE]\n\n") {
			t.Errorf("%v after %s", err, got)
		}
	})
}
