// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestHold_UntilSomebodyServes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1, entry := w.Add("n1", gatetest.Tell("n1", nil)), w.Add("n2", nil)
		answers := make(chan string, 20)
		for i := range 20 {
			go func() {
				_, text, err := gatetest.TryAsk(t, []*gatetest.Node{n1, entry}[i%2], "POST", "/", "held")
				answers <- fmt.Sprint(text, err)
			}()
		}
		gatetest.Until(t, func() error {
			if n := n1.Held() + entry.Held(); n != 20 {
				return fmt.Errorf("%d are held", n)
			}
			return nil
		})
		w.Serve(n1, 7)
		for range 20 {
			if got := <-answers; got != "n1 epoch=7 group=default held<nil>" {
				t.Error(got)
			}
		}
		if n := n1.Held() + n1.Shared.Kept.Load() + entry.Held() + entry.Shared.Kept.Load(); n != 0 {
			t.Errorf("%d requests or bytes are still held", n)
		}
	})
}

// Who reads the answer learns which group it was, and that its name may be wrong.
func TestHold_NoSuchGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", nil, func(c *proxy.Config) {
			c.Group, c.Limits = "chatt", proxy.Limits{HoldTime: time.Millisecond}
		})
		w.See("n1", routing.Primary{})
		res, text := gatetest.Ask(t, n, "GET", "/", "")
		if res.StatusCode != 503 ||
			!strings.Contains(text, `group \"chatt\": no node has a model server of this group`) {
			t.Errorf("%d %s", res.StatusCode, text)
		}
	})
}

// After the limits each client is answered in its dialect.
func TestHold_CountLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", nil), func(c *proxy.Config) {
			c.Limits = proxy.Limits{Held: 1, HoldTime: gatetest.Patience}
		})
		first := make(chan error, 1)
		go func() {
			_, _, err := gatetest.TryAsk(t, n, "POST", "/v1/chat/completions", "")
			first <- err
		}()
		gatetest.Until(t, func() error {
			if n.Held() != 1 {
				return fmt.Errorf("%d are held", n.Held())
			}
			return nil
		})
		res, text := gatetest.Ask(t, n, "POST", "/v2/models/m/infer", "")
		var plain struct{ Error string }
		err := json.Unmarshal([]byte(text), &plain)
		if err != nil ||
			res.StatusCode != 503 ||
			res.Header.Get("Retry-After") == "" ||
			!strings.Contains(plain.Error, "too many requests are already waiting") {
			t.Errorf("beyond the count: %d %v %q, %v", res.StatusCode, res.Header, text, err)
		}
		w.Serve(n, 7)
		if err := <-first; err != nil {
			t.Errorf("the held request: %v", err)
		}
	})
}

func TestHold_Limits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", gatetest.Tell("n1", nil), func(c *proxy.Config) {
			c.Limits = proxy.Limits{HoldTime: 300 * time.Millisecond}
		})
		res, text := gatetest.Ask(t, n, "POST", "/v1/chat/completions", "")
		got := fmt.Sprint(res.StatusCode, res.Header.Get("Retry-After"), text)
		var openAI struct {
			Error struct{ Message, Type, Code string }
		}
		body, ok := strings.CutPrefix(got, "5031")
		if !ok ||
			json.Unmarshal([]byte(body), &openAI) != nil ||
			!strings.Contains(openAI.Error.Message, "the request was not processed, try again") ||
			openAI.Error.Type != "server_error" {
			t.Errorf("beyond the time: %q", got)
		}
		conn := gatetest.DialGRPC(t, n)
		_, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{})
		if status.Code(err) != codes.Unavailable ||
			!strings.Contains(err.Error(), `no response from the primary of group "default"`) {
			t.Errorf("gRPC: %v", err)
		}
		if res, text := gatetest.Ask(t, n, "GET", "/", "", "X-HA-Group", "nobody"); res.StatusCode != 503 {
			t.Errorf("a group without a primary: %d %q", res.StatusCode, text)
		}
		w.See("n1", routing.Primary{})
		if res, text := gatetest.Ask(t, n, "GET", "/", "", "X-HA-Group", "nobody"); res.StatusCode != 404 ||
			strings.Contains(text, "primary") {
			t.Errorf("a group that does not exist: %d %q", res.StatusCode, text)
		}
		if res, text := gatetest.Ask(t, n, "GET", "/v1/models", "", "X-HA-Group", "nobody"); res.StatusCode != 404 ||
			strings.Contains(text, "primary") {
			t.Errorf("a group that does not exist, in the OpenAI API: %d %q", res.StatusCode, text)
		}
	})
}

// While a cluster begins there is no group yet. Requests wait for it, unless they name one that
// nobody here has.
func TestHold_GroupThatBegins(t *testing.T) {
	for _, c := range []struct {
		node    string
		headers []string
	}{{"n1", nil}, {"n1", []string{"X-HA-Group", "default"}}, {"n2", nil}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := gatetest.NewWorld(t)
				w.Add("n1", gatetest.Tell("n1", nil))
				w.Add("n2", nil)
				w.SetPrimary(routing.Primary{})
				n := w.Node(c.node)
				answer := make(chan string, 1)
				go func() {
					_, text, err := gatetest.TryAsk(t, n, "POST", "/", "", c.headers...)
					answer <- fmt.Sprint(text, err)
				}()
				gatetest.Until(t, func() error {
					if n.Held() == 0 && len(answer) == 0 {
						return fmt.Errorf("it does not wait")
					}
					return nil
				})
				w.Serve(w.Node("n1"), 7)
				if got := <-answer; got != "n1 epoch=7 group=default <nil>" {
					t.Error(got)
				}
			})
		})
	}
}

// A stream that was held at its start may need the whole hold time again in a planned move.
func TestHold_AResponseRenewsTheHoldTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path == "/events" {
				_ = http.NewResponseController(w).Flush()
				<-r.Context().Done()
			}
		}))
		w.Serve(nil, 1)
		responses := make(chan *http.Response, 1)
		go func() {
			req, _ := http.NewRequestWithContext(t.Context(), "GET", "http://"+n.Address+"/events", nil)
			res, _ := gatetest.Browser(t).Do(req) //nolint:bodyclose // it is closed below
			responses <- res
		}()
		gatetest.Until(t, gatetest.Equals("held", n.Held, 1))
		w.Serve(n, 2)
		res := <-responses
		if res == nil || res.StatusCode != http.StatusOK {
			t.Fatalf("response: %v", res)
		}
		defer res.Body.Close()
		if held := clientside.HoldTimeSpent(n.Shared.Attempts.At(gatetest.LocalServer)[0]); held != 0 {
			t.Errorf("%v of the hold time are spent", held)
		}
	})
}

func TestHold_ANodeThatStopsAnswers503(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := gatetest.NewWorld(t).Add("n1", nil)
		ctx, stop := context.WithCancelCause(t.Context())
		res, done := httptest.NewRecorder(), make(chan struct{})
		go func() {
			defer close(done)
			n.Gate.ServeHTTP(res, httptest.NewRequestWithContext(ctx, http.MethodGet, "/", nil))
		}()
		gatetest.Until(t, func() error {
			if n.Held() == 0 {
				return errors.New("nothing is held")
			}
			return nil
		})
		stop(errors.New("the log is corrupt"))
		<-done
		if res.Code != http.StatusServiceUnavailable || !strings.Contains(res.Body.String(), "try again") {
			t.Errorf("%d %s", res.Code, res.Body)
		}
	})
}

func TestHold_ClientLeftDuringUpload(t *testing.T) {
	// This uses real sockets, because the gate polls the socket of a held upload.
	const head = "POST / HTTP/1.1\r\nHost: h\r\n"
	large := strings.Repeat("x", 3<<20)
	for name, text := range map[string]string{
		"chunked": head + "Transfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\n\r\n",
		"large chunked": head +
			fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(large), large),
		"expect":              head + "Expect: 100-continue\r\nContent-Length: 2\r\n\r\n",
		"too large to buffer": head + "Content-Length: 90000000\r\n\r\nx",
	} {
		t.Run(name, func(t *testing.T) {
			n := gatetest.NewWorld(t).Add("n1", gatetest.Echo, func(c *proxy.Config) { c.Limits.HoldTime = time.Hour })
			v := gatetest.Visit(t, n)
			v.Send(text)
			gatetest.Until(t, gatetest.Equals("held", n.Held, 1))
			v.Conn.Close()
			gatetest.Until(t, gatetest.Equals("requests", n.Requests, 0))
		})
	}
}

// What the gate reads of a held upload to watch its client still reaches the server, also past
// KeptBody.
func TestHold_UploadStaysComplete(t *testing.T) {
	// This uses real sockets, because the gate polls the socket of a held upload.
	w := gatetest.NewWorld(t)
	n := w.Add("n1", gatetest.Echo, func(c *proxy.Config) { c.Limits.KeptBody = 10_000 })
	v := gatetest.Visit(t, n)
	v.Send("POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n7530\r\n" + strings.Repeat("x", 30_000) +
		"\r\n0\r\n\r\n")
	gatetest.Until(t, gatetest.Equals("kept bytes", n.Shared.Kept.Load, 10_000))
	w.Serve(n, 7)
	v.Receives("POST", "POST / 30000")
}

// TestHold_ForNobody: a request is not carried out when its client has left, whether it has a body
// or not.
func TestHold_ForNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", gatetest.Tell("n1", nil))
		for _, content := range []string{"", `{"prompt":"x"}`} {
			ctx, leave := context.WithCancel(t.Context())
			req, err := http.NewRequestWithContext(
				ctx,
				http.MethodPost,
				"http://"+n1.Address+"/",
				strings.NewReader(content),
			)
			if err != nil {
				t.Fatal(err)
			}
			gone := make(chan error, 1)
			client := gatetest.Browser(t)
			go func() {
				_, err := client.Do(req)
				gone <- err
			}()
			held := func(want int64) func() error {
				return func() error {
					if n := n1.Held(); n != want {
						return fmt.Errorf("%d are held, not %d", n, want)
					}
					return nil
				}
			}
			gatetest.Until(t, held(1))
			leave()
			if err := <-gone; !errors.Is(err, context.Canceled) {
				t.Fatal(err)
			}
			gatetest.Until(t, held(0))
		}
	})
}
