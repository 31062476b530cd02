// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/reflection"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"

	"github.com/hastate/hastate/internal/gate/upstream"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// Each event arrives before the next one is made, and each line of the request before the next
// is sent.
func TestStream_BothWays(t *testing.T) {
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		control := http.NewResponseController(w)
		_ = control.EnableFullDuplex()
		w.Header().Set("Content-Type", "text/event-stream")
		_ = control.Flush()
		in := bufio.NewScanner(r.Body)
		for in.Scan() {
			fmt.Fprintf(w, "data: %s\n", in.Text())
			_ = control.Flush()
		}
	})
	gatetest.TwoSteps(t, echo, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		for _, two := range []bool{false, true} {
			protocols := new(http.Protocols)
			protocols.SetHTTP1(!two)
			protocols.SetUnencryptedHTTP2(two)
			transport := &http.Transport{DialContext: gatetest.DialContext, Protocols: protocols}
			defer transport.CloseIdleConnections()
			body, send := io.Pipe()
			req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+entry.Address+"/", body)
			if err != nil {
				t.Fatal(err)
			}
			res, err := transport.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			next := gatetest.Lines(res.Body)
			for i := range 5 {
				fmt.Fprintf(send, "%d\n", i)
				got, want := next(), fmt.Sprintf("data: %d", i)
				if got != want {
					t.Fatalf("HTTP/2 %v: got %q, want %q", two, got, want)
				}
			}
			send.Close()
			if got := next(); got != "end: <nil>" {
				t.Errorf("HTTP/2 %v: after the end: %q", two, got)
			}
			res.Body.Close()
		}
	})
}

func TestWebSocket(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "websocket" {
			http.Error(w, "no upgrade", http.StatusUpgradeRequired)
			return
		}
		w.Header().Set("Upgrade", "websocket")
		w.Header().Set("Connection", "Upgrade")
		w.WriteHeader(http.StatusSwitchingProtocols)
		conn, buffered, err := http.NewResponseController(w).Hijack()
		if err != nil {
			return
		}
		defer conn.Close()
		for {
			line, err := buffered.ReadString('\n')
			if err != nil {
				return
			}
			_, _ = io.WriteString(conn, "echo "+line)
		}
	})
	gatetest.TwoSteps(t, handler, func(t *testing.T, primary, entry *gatetest.Node) {
		t.Helper()
		conn, err := gatetest.Dial(entry.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		fmt.Fprintf(conn, "GET /socket HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
		in := bufio.NewReader(conn)
		res, err := http.ReadResponse(in, nil)
		if err != nil || res.StatusCode != http.StatusSwitchingProtocols || res.Header.Get("X-HA-Epoch") != "7" {
			t.Fatalf("%v, %v", res, err)
		}
		for i := range 3 {
			fmt.Fprintf(conn, "%d\n", i)
			if got, err := in.ReadString('\n'); got != fmt.Sprintf("echo %d\n", i) {
				t.Fatalf("%q, %v", got, err)
			}
		}
		// With the lease the connection ends, too.
		primary.Hold(0, true)
		if got, err := in.ReadString('\n'); err == nil {
			t.Errorf("after the end of the lease: %q", got)
		}
	})
}

// A call that says how long it is needs HTTP/2 all the same.
func TestGRPC_WithLength(t *testing.T) {
	gatetest.TwoSteps(
		t,
		http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Proto) }),
		func(t *testing.T, _, entry *gatetest.Node) {
			t.Helper()
			transport := upstream.ForServers().HTTP2
			defer transport.CloseIdleConnections()
			req, err := http.NewRequestWithContext(
				t.Context(), http.MethodPost, "http://"+entry.Address, strings.NewReader("x"),
			)
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/grpc")
			res, err := transport.RoundTrip(req)
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			if text, err := io.ReadAll(res.Body); err != nil || string(text) != "HTTP/2.0" {
				t.Errorf("%q, %v", text, err)
			}
		},
	)
}

func TestGRPC(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		server := grpc.NewServer(grpc.UnaryInterceptor(
			func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
				seen, _ := metadata.FromIncomingContext(ctx)
				_ = grpc.SetTrailer(ctx, metadata.Pairs("epoch-seen", strings.Join(seen.Get("x-ha-epoch"), ",")))
				return next(ctx, req)
			},
		))
		healthpb.RegisterHealthServer(server, health.NewServer())
		reflection.Register(server)
		primary, entry := step.Start(t, server)
		conn := gatetest.DialGRPC(t, entry)
		var trailer metadata.MD
		checks := healthpb.NewHealthClient(conn)
		r, err := checks.Check(t.Context(), &healthpb.HealthCheckRequest{}, grpc.Trailer(&trailer))
		if err != nil || r.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			t.Fatalf("%v, %v", r, err)
		}
		if got := trailer.Get("epoch-seen"); len(got) != 1 || got[0] != "7" {
			t.Errorf("trailer %v", trailer)
		}
		// An error is a status alone, without a message.
		_, err = checks.Check(t.Context(), &healthpb.HealthCheckRequest{Service: "none"})
		if err == nil || !strings.Contains(err.Error(), "unknown service") {
			t.Errorf("status of an unknown service: %v", err)
		}
		stream, err := reflectionpb.NewServerReflectionClient(conn).ServerReflectionInfo(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for range 3 {
			err := stream.Send(&reflectionpb.ServerReflectionRequest{
				MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{},
			})
			if err != nil {
				t.Fatal(err)
			}
			if r, err := stream.Recv(); err != nil || len(r.GetListServicesResponse().GetService()) == 0 {
				t.Fatalf("%v, %v", r, err)
			}
		}
		// A stream that is cut ends with an error, not with a status of its own.
		primary.Hold(0, true)
		if _, err := stream.Recv(); err == nil || errors.Is(err, io.EOF) {
			t.Errorf("after the end of the lease: %v", err)
		}
	})
}

// What a client of gRPC does not take stays at the instance, but for a little.
func TestGRPC_ClientTakesNothing(t *testing.T) {
	const answer = 3 << 20
	var sent atomic.Int64
	handler := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/grpc")
		// The proxy must flush the headers before its write blocks, or their mutex stops fake time.
		_ = http.NewResponseController(w).Flush()
		wait.Elapse(time.Millisecond)
		sent.Store(0)
		for sent.Load() < answer {
			n, err := w.Write(make([]byte, 16<<10))
			if err != nil {
				return
			}
			sent.Add(int64(n))
		}
	})
	gatetest.TwoSteps(t, handler, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		sent.Store(0)
		client := gatetest.Browser(t)
		transport := client.Transport.(*http.Transport)
		transport.Protocols, transport.HTTP2 = new(http.Protocols), &http.HTTP2Config{MaxReceiveBufferPerStream: 1}
		transport.Protocols.SetUnencryptedHTTP2(true)
		r, err := http.NewRequestWithContext(
			t.Context(),
			http.MethodPost,
			"http://"+entry.Address,
			strings.NewReader("12345"),
		)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Content-Type", "application/grpc")
		res, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		gatetest.Until(t, func() error {
			if sent.Load() < 256<<10 {
				return errors.New("it has not begun")
			}
			return nil
		})
		last := int64(-1)
		for last != sent.Load() {
			last = sent.Load()
			wait.Holds(t, 50*time.Millisecond, func() error {
				if sent.Load() >= answer {
					return fmt.Errorf("the gate has taken %d bytes", answer)
				}
				return nil
			})
		}
	})
}

// A call of gRPC whose server does not read on, as when it works on what it has got, does not hold
// up those of others at the same gate.
func TestGRPC_ServerReadsNothing(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/grpc")
		_ = http.NewResponseController(w).Flush()
		if r.URL.Path == "/busy" {
			<-r.Context().Done()
			return
		}
		_, _ = io.Copy(w, r.Body)
	})
	gatetest.TwoSteps(t, handler, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		call := func(path string, body io.Reader) (*http.Response, error) {
			client := gatetest.Browser(t)
			transport := client.Transport.(*http.Transport)
			transport.Protocols = new(http.Protocols)
			transport.Protocols.SetUnencryptedHTTP2(true)
			r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+entry.Address+path, body)
			if err != nil {
				t.Fatal(err)
			}
			r.Header.Set("Content-Type", "application/grpc")
			return client.Do(r)
		}
		sent, sender := io.Pipe()
		defer sender.Close()
		busy, err := call("/busy", sent)
		if err != nil {
			t.Fatal(err)
		}
		defer busy.Body.Close()
		var taken atomic.Int64
		var ended atomic.Bool
		var sending sync.WaitGroup
		defer sending.Wait()
		defer sent.Close()
		sending.Go(func() {
			defer ended.Store(true)
			for {
				n, err := sender.Write(make([]byte, 16<<10))
				taken.Add(int64(n))
				if err != nil {
					return
				}
			}
		})
		last := int64(-1)
		for last != taken.Load() || last < 256<<10 { // until nobody takes any more
			last = taken.Load()
			wait.Holds(t, 50*time.Millisecond, func() error {
				if ended.Load() {
					return errors.New("the busy call has ended")
				}
				return nil
			})
		}
		res, err := call("/", strings.NewReader("12345"))
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if text, err := io.ReadAll(res.Body); string(text) != "12345" || err != nil {
			t.Errorf("another call gets %q, %v", text, err)
		}
	})
}

func TestTrailers_BothWays(t *testing.T) {
	handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("Trailer", "Announced")
		_, _ = io.WriteString(w, "body")
		w.Header().Set("Announced", r.Trailer.Get("Sum"))
		w.Header().Set(http.TrailerPrefix+"Surprise", "yes")
	})
	gatetest.TwoSteps(t, handler, func(t *testing.T, _, entry *gatetest.Node) {
		t.Helper()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+entry.Address,
			io.MultiReader(strings.NewReader("some"), strings.NewReader("thing")))
		if err != nil {
			t.Fatal(err)
		}
		req.Trailer = http.Header{"Sum": {"42"}}
		res, err := gatetest.Browser(t).Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if text, err := io.ReadAll(res.Body); string(text) != "body" {
			t.Fatalf("%q, %v", text, err)
		}
		if res.Trailer.Get("Announced") != "42" || res.Trailer.Get("Surprise") != "yes" {
			t.Errorf("trailers %v", res.Trailer)
		}
	})
}

// A client gets the headers of an answer when they are there, whatever its body waits for, and its
// length only once.
func TestHeadersFirst(t *testing.T) {
	gatetest.EachStep(t, func(t *testing.T, step gatetest.Step) {
		t.Helper()
		more := make(chan struct{})
		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Content-Length", "4")
			_ = http.NewResponseController(w).Flush()
			select {
			case <-more:
			case <-r.Context().Done():
			}
			_, _ = io.WriteString(w, "late")
		})
		_, entry := step.Start(t, handler)
		v := gatetest.Visit(t, entry)
		v.Send(gatetest.RawRequest("GET", "/", ""))
		lengths := 0
		line := ""
		for line != "\r\n" {
			var err error
			if line, err = v.Reader.ReadString('\n'); err != nil {
				t.Fatal(err)
			}
			if strings.HasPrefix(line, "Content-Length:") {
				lengths++
			}
		}
		more <- struct{}{}
		text := make([]byte, 4)
		if _, err := io.ReadFull(v.Reader, text); err != nil || string(text) != "late" || lengths != 1 {
			t.Errorf("%q, %v, after %d lengths", text, err, lengths)
		}
	})
}
