// SPDX-License-Identifier: Apache-2.0

package serverside_test

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// awaitTally waits until the gate beside the primary has counted so much since an index.
func awaitTally(t *testing.T, n *gatetest.Node, since uint64, want serverside.Tally) {
	t.Helper()
	gatetest.Until(t, func() error { // a request is counted when its answer has ended
		if got := n.Gate.Tally("default", since); got != want {
			return fmt.Errorf("%+v, not %+v", got, want)
		}
		return nil
	})
}

// TestTally: what the server fails counts, what its client or the gate ends does not, whichever
// gate it came through.
func TestTally(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		begun := make(chan struct{}, 1)
		begin := func(w http.ResponseWriter) {
			w.Header().Set("Content-Type", "text/event-stream")
			_, _ = io.WriteString(w, "data: half\n\n")
			_ = http.NewResponseController(w).Flush()
		}
		server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			switch r.URL.Path {
			case "/500":
				w.WriteHeader(http.StatusInternalServerError)
			case "/429":
				w.WriteHeader(http.StatusTooManyRequests)
			case "/breaks-off":
				begin(w)
				panic(http.ErrAbortHandler)
			case "/says-nothing":
				panic(http.ErrAbortHandler)
			case "/endless":
				begin(w)
				begun <- struct{}{}
				<-r.Context().Done()
			case "/flood":
				begin(w)
				begun <- struct{}{}
				more := make([]byte, 1<<20)
				for r.Context().Err() == nil {
					_, _ = w.Write(more)
				}
			}
		})
		primary, entry := step.Start(t, server)
		var want serverside.Tally
		awaitTally(t, primary, 7, want)
		for _, c := range []struct {
			path   string
			failed uint64
		}{{"/", 0}, {"/500", 1}, {"/429", 0}, {"/breaks-off", 1}, {"/says-nothing", 1}, {"/", 0}} {
			_, _, _ = gatetest.TryAsk(t, entry, http.MethodPost, c.path, "x") // some break off
			want.Requests, want.Failed = want.Requests+1, want.Failed+c.failed
			awaitTally(t, primary, 7, want)
		}
		for _, c := range []struct{ path, end string }{
			{"/endless", "its client leaves"},
			{"/flood", "its client leaves"},
			{"/endless", "the lease is over"},
		} {
			ctx, leave := context.WithCancel(t.Context())
			req, err := http.NewRequestWithContext(
				ctx,
				http.MethodPost,
				"http://"+entry.Address+c.path,
				strings.NewReader("x"),
			)
			if err != nil {
				t.Fatal(err)
			}
			res, err := gatetest.Browser(t).Do(req)
			if err != nil {
				t.Fatal(err)
			}
			<-begun
			if c.end == "its client leaves" {
				leave()
				want.Requests++
			} else {
				primary.Hold(0, true)
			}
			_, _ = io.Copy(io.Discard, res.Body)
			leave()
			res.Body.Close()
			gatetest.Until(t, func() error {
				if n := primary.Requests(); n != 0 {
					return fmt.Errorf("%d requests are under way", n)
				}
				return nil
			})
			awaitTally(t, primary, 7, want)
		}
	})
}

// A server whose lease ends while it works has not failed, either, and its client is told why it
// gets nothing.
func TestTally_CutBeforeItsAnswer(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		begun := make(chan struct{})
		handler := http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			begun <- struct{}{}
			<-r.Context().Done()
		})
		primary, entry := step.Start(t, handler)
		v := gatetest.Visit(t, entry)
		v.Send(gatetest.RawRequest("POST", "/", ""))
		<-begun
		primary.Hold(0, true)
		res, err := http.ReadResponse(v.Reader, nil)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(res.Body)
		if err != nil || !strings.Contains(string(text), exchange.ErrLeaseOver.Error()) {
			t.Errorf("%q, %v", text, err)
		}
		primary.Stop() // all is counted then
		awaitTally(t, primary, 7, serverside.Tally{})
	})
}

// TestTally_Since: a later step counts anew, once; who asks for an earlier one learns nothing and
// changes nothing. So does a new grant.
func TestTally_Since(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n1 := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusBadGateway)
		}))
		w.Serve(n1, 7)
		gatetest.Ask(t, n1, http.MethodPost, "/", "")
		awaitTally(t, n1, 7, serverside.Tally{Requests: 1, Failed: 1})
		awaitTally(t, n1, 9, serverside.Tally{})
		gatetest.Ask(t, n1, http.MethodPost, "/", "")
		awaitTally(t, n1, 9, serverside.Tally{Requests: 1, Failed: 1})
		if got := n1.Gate.Tally("default", 8); got != (serverside.Tally{}) {
			t.Errorf("for an earlier step: %+v", got)
		}
		awaitTally(t, n1, 9, serverside.Tally{Requests: 1, Failed: 1})
		w.Serve(n1, 12)
		gatetest.Ask(t, n1, http.MethodPost, "/", "")
		awaitTally(t, n1, 12, serverside.Tally{Requests: 1, Failed: 1})
		if got := n1.Gate.Tally("other", 12); got != (serverside.Tally{}) {
			t.Errorf("of a group without an instance here: %+v", got)
		}
	})
}

func TestTally_GRPC(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		var code atomic.Uint32
		server := grpc.NewServer(grpc.UnaryInterceptor(
			func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
				if c := codes.Code(code.Load()); c != codes.OK {
					return nil, status.Error(c, "as told")
				}
				return next(ctx, req)
			},
		))
		service := healthpb.Health_ServiceDesc
		service.ServiceName = "test.Model" // successful health checks do not count
		server.RegisterService(&service, health.NewServer())
		primary, entry := step.Start(t, server)
		conn := gatetest.DialGRPC(t, entry)
		var want serverside.Tally
		for _, c := range []codes.Code{codes.OK, codes.NotFound, codes.Internal, codes.Unknown, codes.InvalidArgument} {
			code.Store(uint32(c))
			err := conn.Invoke(
				t.Context(),
				"/test.Model/Check",
				&healthpb.HealthCheckRequest{},
				&healthpb.HealthCheckResponse{},
			)
			if status.Code(err) != c {
				t.Fatalf("%v, not %v", err, c)
			}
			want.Requests++
			if c == codes.Internal || c == codes.Unknown {
				want.Failed++
			}
			awaitTally(t, primary, 7, want)
		}
	})
}

// The gate that a client uses checks the server's health after each 5xx, through the primary's
// gate.
func TestHealthChecks_DoNotHideFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const requests = 6
		w := gatetest.NewWorld(t)
		primary := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if strings.HasSuffix(r.URL.Path, "completions") {
				w.WriteHeader(http.StatusInternalServerError)
			}
		}), gatetest.InferenceGroup)
		w.Serve(primary, 7)
		primary.Gate.Work("default") // the health checks see the new lease
		entry := w.Add("n2", nil, gatetest.InferenceGroup)
		for range requests {
			for _, path := range []string{"/v1/messages/count_tokens", "/v1/completions"} {
				_, _, err := gatetest.TryAsk(t, entry, http.MethodPost, path, `{"prompt":"a"}`, "Content-Type",
					"application/json")
				if err != nil {
					t.Fatal(err)
				}
			}
		}
		awaitTally(t, primary, 7, serverside.Tally{Requests: requests, Failed: requests})
		if health := primary.Gate.Work("default").Errors; health.Failed != requests {
			t.Errorf("the failures are not reported: %+v", health)
		}
	})
}

// The errors are those of llama-server b9222 and Ollama 0.24.
func TestBadInput_DoesNotBlameTheServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		primary := w.Add("n1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			status, _ := strconv.Atoi(r.URL.RawQuery)
			w.WriteHeader(cmp.Or(status, http.StatusOK))
			_, _ = w.Write(body)
		}))
		w.Serve(primary, 7)
		primary.Gate.Work("default") // the health checks see the new lease
		entry := w.Add("n2", nil)
		var want serverside.Tally
		send := func(status int, message string) {
			body := fmt.Sprintf(`{"error":{"message":%q}}`, message)
			res, got := gatetest.Ask(t, entry, http.MethodPost, fmt.Sprint("/v1/embeddings?", status), body)
			if res.StatusCode != status || got != body {
				t.Errorf("got %s %s, want %d %s", res.Status, got, status, body)
			}
			want.Requests++
			awaitTally(t, primary, 7, want)
		}
		for _, message := range []string{
			"input (201 tokens) is too large to process. increase the physical batch size (current batch size: 64)",
			`"prompt" must not be empty`, "'messages' is required", "Failed to parse tools: Unsupported tool type",
			"[json.exception.parse_error.101] parse error at line 1, column 2", "image input is not supported - hint",
			"invalid JSON schema in format", `option "num_predict" must be of type integer`,
		} {
			send(http.StatusInternalServerError, message)
		}
		send(http.StatusNotImplemented, "This server does not support reranking. Start it with `--reranking`")
		if health := primary.Gate.Work("default").Errors; health.Failed > 0 {
			t.Errorf("bad input is reported as failures: %+v", health)
		}
		want.Failed++
		send(http.StatusInternalServerError, "Compute error.")
	})
}

// Who does not send his request as he should has not met a server that fails.
func TestTally_MalformedUpload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := gatetest.NewWorld(t)
		n := w.Add("n1", http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
		}))
		w.Serve(n, 7)
		got := gatetest.AskRaw(t, n,
			"POST /v1/x HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\nZZ\r\n01234\r\n")
		if !strings.HasPrefix(got, "HTTP/1.1 400 ") {
			t.Errorf("the client got %q", got)
		}
		gatetest.Ask(t, n, http.MethodGet, "/", "")
		awaitTally(t, n, 7, serverside.Tally{Requests: 1})
	})
}

// A server that was lost in the middle of a stream has failed, whoever has gone on with it.
func TestTally_Resumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := gatetest.NewHalfway(t, 10)
		w := gatetest.NewWorld(t)
		n := w.Add("n1", h, gatetest.WithResume(resume.Same))
		n.ConnectInstance(t)
		w.Serve(n, 7)
		text, err := gatetest.Interrupted(
			t,
			n,
			gatetest.ChatPath,
			gatetest.Completion(gatetest.ChatPath, `,"temperature":0`),
			func() { close(h.Die) },
		)
		if err != nil || !strings.Contains(text, "[DONE]") {
			t.Fatal(err, text)
		}
		awaitTally(t, n, 7, serverside.Tally{Requests: 2, Failed: 1})
	})
}
