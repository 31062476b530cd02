// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// checkedServer is a fake vLLM that counts the checks of a continuation's prompt.
type checkedServer struct {
	engine http.Handler
	// refuse, if it is set, runs before the server refuses its first chat request as busy.
	refuse func()

	chats  atomic.Int64
	checks atomic.Int64
}

// checkedRequest has a prompt that no probe has.
const checkedRequest = `{"messages":[{"role":"user","content":"marmot"}],"stream":true,"max_tokens":40,"temperature":0}`

func (s *checkedServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	r.Body = io.NopCloser(bytes.NewReader(body))
	continues := bytes.Contains(body, []byte("marmot")) && bytes.Contains(body, []byte(`"assistant"`))
	if r.URL.Path == "/tokenize" && continues {
		s.checks.Add(1)
	}
	if r.URL.Path == gatetest.ChatPath && s.chats.Add(1) == 1 && s.refuse != nil {
		s.refuse()
		w.WriteHeader(http.StatusTooManyRequests)
		return
	}
	s.engine.ServeHTTP(w, r)
}

// wantResumed checks that a stream is complete although interrupt is called in its middle.
func wantResumed(t *testing.T, entry *gatetest.Node, interrupt func()) {
	t.Helper()
	client := gatetest.Browser(t)
	client.Timeout = time.Minute
	res, err := client.Post(
		"http://"+entry.Address+gatetest.ChatPath, "application/json", strings.NewReader(checkedRequest))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()

	var stream strings.Builder
	if _, err := io.CopyN(&stream, res.Body, 1000); err != nil {
		t.Fatal(err)
	}
	entry.ClientSide.AwaitPrefillProbes()
	interrupt()
	_, err = io.Copy(&stream, res.Body)

	got := stream.String()
	_, want := gatetest.Ask(t, entry, "POST", gatetest.ChatPath, checkedRequest)
	if err != nil || gatetest.Normalize(t, got) != gatetest.Normalize(t, want) {
		t.Errorf("%v\n%s\nwant\n%s", err, got, want)
	}
}

func TestPromptChecks_OnceInARace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		next := &checkedServer{engine: gatetest.NewHalfway(t, 0)}
		pool := newStalling(t, gatetest.NewHalfway(t, 12), next)

		wantResumed(t, pool.entry, pool.stall)
		if got := next.checks.Load(); got != 1 {
			t.Errorf("the prompt was checked %d times, want 1", got)
		}
	})
}

// A buffered tool call may take a minute. Meanwhile its server may have stopped taking requests.
func TestPromptChecks_NotAgainAfterALongRace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		engine := gatetest.NewHalfway(t, 0)
		var chats, lateChecks atomic.Int64
		next := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/tokenize" && chats.Load() == 1 {
				lateChecks.Add(1)
			}
			if r.URL.Path == gatetest.ChatPath && chats.Add(1) == 1 {
				wait.Elapse(25 * time.Second)
			}
			engine.ServeHTTP(w, r)
		})
		pool := newStalling(t, gatetest.NewHalfway(t, 12), next)

		wantResumed(t, pool.entry, pool.stall)
		if got := lateChecks.Load(); got > 0 {
			t.Errorf("%d checks after the server had the request", got)
		}
	})
}

func TestPromptChecks_AfterARefusal(t *testing.T) {
	for name, c := range map[string]struct {
		delay       time.Duration
		otherServer bool
		keptBytes   int64
		want        int64
	}{
		"the same server":          {want: 1},
		"it may have been changed": {delay: 21 * time.Second, want: 2},
		"another server":           {otherServer: true, want: 2},
		"the buffer is full":       {keptBytes: 1, want: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				world := gatetest.NewWorld(t)
				next := &checkedServer{engine: gatetest.NewHalfway(t, 0)}
				world.Serve(world.Add("n1", gatetest.NewHalfway(t, 12)), 7)
				second := world.Add("n2", next)
				third := world.Add("n3", next)
				entry := world.Add("n4", nil, gatetest.InferenceGroup, func(cfg *proxy.Config) {
					cfg.Limits.KeptBytes = c.keptBytes
				})
				next.refuse = func() {
					wait.Elapse(c.delay)
					if c.otherServer {
						world.Serve(third, 11)
					}
				}

				wantResumed(t, entry, func() { world.Serve(second, 9) })
				if got := next.checks.Load(); got != c.want {
					t.Errorf("the prompt was checked %d times, want %d", got, c.want)
				}
			})
		})
	}
}
