// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestHold_WhileAServerStarts(t *testing.T) {
	const stream, event = `{"model":"m","stream":true,"prompt":"p"}`, "data: {\"choices\":[{\"text\":\"hi\",\"finish_reason\":\"stop\"}]}\n\ndata: [DONE]\n\n"
	for name, c := range map[string]struct {
		// status is the server's, or 0 if it never comes.
		status int
		want   string
	}{
		"it serves":       {http.StatusOK, event},
		"it refuses":      {http.StatusBadRequest, `status 400: the prompt is too long`},
		"its start fails": {0, `status 503: no response from the primary`},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
					if c.status != http.StatusOK {
						http.Error(w, `{"error":{"message":"the prompt is too long"}}`, c.status)
						return
					}
					w.Header().Set("Content-Type", "text/event-stream")
					_ = http.NewResponseController(w).Flush()
					_, _ = io.WriteString(w, event)
				}), func(c *proxy.Config) { c.Limits, c.Resume = proxy.Limits{HoldTime: time.Second}, resume.Always })
				w.SetPrimary(routing.Primary{Exists: true, Starting: true})
				plain := make(chan int, 1)
				go func() {
					res, _, err := gatetest.TryAsk(t, n, "POST", "/v1/completions", `{"model":"m","prompt":"p"}`)
					if err != nil {
						t.Error(err)
						res = &http.Response{}
					}
					plain <- res.StatusCode
				}()
				req, _ := http.NewRequestWithContext(
					t.Context(),
					"POST",
					"http://"+n.Address+"/v1/completions",
					strings.NewReader(stream),
				)
				res, err := gatetest.Browser(t).Do(req)
				if err != nil {
					t.Fatal(err)
				}
				defer res.Body.Close()
				body := bufio.NewReader(res.Body)
				for range 2 { // two keep-alives take longer than the hold time; a blank line would fail OpenAI's Go SDK
					if line, err := body.ReadString('\n'); err != nil || line[0] != ':' {
						t.Fatalf("%s: %q, %v", res.Status, line, err)
					}
				}
				want := c.status
				if c.status == 0 {
					want = http.StatusServiceUnavailable
					w.SetPrimary(routing.Primary{Exists: true})
				} else {
					w.Serve(n, 1)
				}
				rest, err := io.ReadAll(body)
				text := string(rest)
				if err != nil ||
					!strings.Contains(text, c.want) ||
					c.status != http.StatusOK && !strings.Contains(text, `data: {"error"`) {
					t.Errorf("%q, %v, want %q", text, err, c.want)
				}
				if got := <-plain; got != want {
					t.Errorf("a request that is not streamed got %d, want %d", got, want)
				}
			})
		})
	}
}

func TestHold_EndsWithTheCauseIfNoServerStarts(t *testing.T) {
	for want, primary := range map[string]routing.Primary{
		"for a model server to start":      {Exists: true, Starting: true},
		"the model's spare fails to start": {Exists: true, SpareFailed: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			w := gatetest.NewWorld(t)
			n := w.Add("n1", http.NotFoundHandler(), func(c *proxy.Config) { c.Limits.HoldTime = 30 * time.Second })
			w.SetPrimary(primary)
			client := gatetest.Browser(t)
			client.Timeout = 31 * time.Minute
			req, _ := http.NewRequestWithContext(t.Context(), "POST", "http://"+n.Address+"/v1/completions", nil)
			res, err := client.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			body, _ := io.ReadAll(res.Body)
			if res.StatusCode != http.StatusServiceUnavailable || !strings.Contains(string(body), want) {
				t.Errorf("%s: %s, want %q", res.Status, body, want)
			}
		})
	}
}

func TestHold_WhileTheOnlyServerRestarts(t *testing.T) {
	for name, c := range map[string]struct {
		holdTime   time.Duration
		retryCount string
		crashes    bool
		want       int
	}{
		"a new request":              {want: http.StatusOK},
		"an SDK's first try":         {retryCount: "0", want: http.StatusOK},
		"an SDK's retry":             {retryCount: "1", want: http.StatusServiceUnavailable},
		"a request that was running": {crashes: true, want: http.StatusServiceUnavailable},
		"the user's own hold time":   {holdTime: time.Minute, want: http.StatusServiceUnavailable},
		"the default, written out":   {holdTime: 30 * time.Second, want: http.StatusServiceUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				restarting := routing.Primary{Exists: true, Restarting: true}
				settings := func(cfg *proxy.Config) {
					cfg.Limits = proxy.Limits{HoldTime: c.holdTime}
					cfg.Resume = resume.Always
				}
				var crashed atomic.Bool
				server := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
					if c.crashes && r.Method == http.MethodPost && !crashed.Swap(true) {
						w.SetPrimary(restarting)
						panic(http.ErrAbortHandler)
					}
				}), settings)
				entry := w.Add("n2", nil, settings)
				if c.crashes {
					w.Serve(server, 1)
				} else {
					w.SetPrimary(restarting)
				}
				defer time.AfterFunc(5*time.Minute, func() { w.Serve(server, 2) }).Stop()

				body := strings.NewReader(`{"model":"m","prompt":"p"}`)
				url := "http://" + entry.Address + "/v1/completions"
				req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, url, body)
				req.Header.Set("X-Stainless-Retry-Count", c.retryCount)
				expectStatusAfterHold(t, req, c.want)
			})
		})
	}
}

func TestHold_ABystanderAtTheLastServerAwaitsItsRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		pooled := func(cfg *proxy.Config) {
			cfg.Limits = proxy.Limits{}
			cfg.Balance = proxy.BalanceSpill
			cfg.Members = func(string) []string { return []string{"n1", "n2"} }
		}
		// A server crashes at its time, and is down for five minutes.
		began := time.Now()
		addServer := func(name string, crashesAfter time.Duration) {
			crash := began.Add(crashesAfter)
			isDown := func() bool { return !time.Now().Before(crash) && time.Since(crash) < 5*time.Minute }
			w.Add(name, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
				if r.URL.Path == gatetest.ChatPath {
					wait.Elapse(time.Until(crash))
				}
				if isDown() {
					panic(http.ErrAbortHandler)
				}
			}), pooled, func(cfg *proxy.Config) { cfg.Instances[0].Ready = func() bool { return !isDown() } })
		}
		addServer("n1", 20*time.Second)
		addServer("n2", 30*time.Second)
		entry := w.Add("entry", nil, pooled)
		w.SetPrimary(routing.Primary{Exists: true, Restarting: true})

		wait.Elapse(15 * time.Second)
		gatetest.Visit(t, entry).Send(gatetest.RawRequest("POST", gatetest.ChatPath, "{}"))
		wait.Elapse(10 * time.Second)
		url := "http://" + entry.Address + gatetest.ChatPath
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader("{}"))
		expectStatusAfterHold(t, req, http.StatusOK)
	})
}

// expectStatusAfterHold sends a request from a client that outwaits any hold, and checks its status.
func expectStatusAfterHold(t *testing.T, req *http.Request, want int) {
	t.Helper()
	client := gatetest.Browser(t)
	client.Timeout = time.Hour
	res, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != want {
		t.Errorf("got %s, want %d", res.Status, want)
	}
}
