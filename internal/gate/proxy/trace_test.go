// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// traced has a gate make spans, which the recorder keeps.
func traced(to *tracetest.SpanRecorder, sampler sdk.Sampler) func(*proxy.Config) {
	provider := sdk.NewTracerProvider(sdk.WithSpanProcessor(to), sdk.WithSampler(sampler))
	return func(c *proxy.Config) { c.Tracer = provider.Tracer("test") }
}

const (
	clientTrace  = "0af7651916cd43dd8448eb211c80319c"
	clientParent = "00-" + clientTrace + "-b7ad6b7169203331-01"
)

// parents are the traceparent headers that an instance has got.
type parents chan [2]string

func (p parents) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	p <- [2]string{r.Header.Get("Traceparent"), r.Header.Get("Tracestate")}
	_, _ = io.WriteString(w, "hello")
}

// attributes of a span, as text.
func attributes(s sdk.ReadOnlySpan) map[string]string {
	all := map[string]string{}
	for _, a := range s.Attributes() {
		all[string(a.Key)] = a.Value.String()
	}
	return all
}

// ended waits for so many spans.
func ended(t *testing.T, spans *tracetest.SpanRecorder, n int) []sdk.ReadOnlySpan {
	t.Helper()
	gatetest.Until(t, func() error {
		if got := len(spans.Ended()); got != n {
			return fmt.Errorf("%d spans have ended, not %d", got, n)
		}
		return nil
	})
	return spans.Ended()
}

func TestTrace_TwoGates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, got, spans := gatetest.NewWorld(t), make(parents, 1), tracetest.NewSpanRecorder()
		primary := w.Add("n1", got, traced(spans, sdk.ParentBased(sdk.AlwaysSample())))
		entry := w.Add("n2", nil, traced(spans, sdk.ParentBased(sdk.AlwaysSample())))
		primary.ConnectInstance(t)
		entry.ConnectPeer(t, "n1")
		w.Serve(primary, 7)
		gatetest.Ask(t, entry, "POST", "/v1/completions?key=secret", "{}", "Traceparent", clientParent, "Tracestate",
			"vendor=1")
		all := ended(t, spans, 4)
		// From the client to the instance each span has the one before as its parent.
		parent, byParent := strings.Split(clientParent, "-")[2], map[string]sdk.ReadOnlySpan{}
		for _, s := range all {
			byParent[s.Parent().SpanID().String()] = s
			if s.SpanContext().TraceID().String() != clientTrace {
				t.Errorf("span %s is of another trace than the client's", s.Name())
			}
		}
		for i, want := range []map[string]string{
			{
				"hastate.group":             "default",
				"hastate.node":              "n1",
				"hastate.epoch":             "7",
				"http.response.status_code": "200",
				"url.path":                  "/v1/completions",
			},
			{"hastate.node": "n1", "hastate.epoch": "7", "hastate.outcome": "answered"},
			{"hastate.group": "default", "hastate.node": "n1", "hastate.epoch": "7"},
			{"hastate.node": "n1", "hastate.epoch": "7", "hastate.outcome": "answered"},
		} {
			s := byParent[parent]
			if s == nil {
				t.Fatalf("span %d is missing in the chain", i)
			}
			have := attributes(s)
			for name, value := range want {
				if have[name] != value {
					t.Errorf("span %d: %s is %q, not %q", i, name, have[name], value)
				}
			}
			if strings.Contains(fmt.Sprint(have), "secret") {
				t.Errorf("span %d tells the query: %v", i, have)
			}
			parent = s.SpanContext().SpanID().String()
		}
		if seen := <-got; seen[0] != "00-"+clientTrace+"-"+parent+"-01" || seen[1] != "vendor=1" {
			t.Errorf("the instance got %q, not the span of its attempt, %s", seen, parent)
		}
	})
}

func TestTrace_Held(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, spans := gatetest.NewWorld(t), tracetest.NewSpanRecorder()
		n := w.Add("n1", make(parents, 1), traced(spans, sdk.AlwaysSample()))
		done := make(chan struct{})
		go func() {
			defer close(done)
			if _, _, err := gatetest.TryAsk(t, n, "GET", "/", ""); err != nil {
				t.Errorf("ask: %v", err)
			}
		}()
		gatetest.Until(t, func() error {
			if n.Held() == 0 {
				return fmt.Errorf("nothing is held")
			}
			return nil
		})
		w.Serve(n, 3)
		<-done
		all := ended(t, spans, 3)
		wait, request := all[0], all[2]
		if wait.Name() != "wait for a primary" ||
			attributes(wait)["hastate.reason"] != "the group has no serving primary" {
			t.Errorf("the first span is %s %v", wait.Name(), attributes(wait))
		}
		if held := attributes(request)["hastate.held"]; held == "" || held == "0" {
			t.Errorf("the request was held for %q seconds", held)
		}
	})
}

func TestTrace_Failure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, spans := gatetest.NewWorld(t), tracetest.NewSpanRecorder()
		n := w.Add(
			"n1",
			http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }),
			traced(spans, sdk.AlwaysSample()),
		)
		w.Serve(n, 3)
		gatetest.Ask(t, n, "POST", "/", "{}")
		all := ended(t, spans, 2)
		if s := all[0]; s.Status().Code != codes.Error || attributes(s)["hastate.outcome"] != protocol.OutcomeUnknown {
			t.Errorf("the attempt ended with %v %v", s.Status(), attributes(s))
		}
		if s := all[1]; s.Status().Code != codes.Error || attributes(s)["http.response.status_code"] != "502" {
			t.Errorf("the request ended with %v %v", s.Status(), attributes(s))
		}
	})
}

// TestTrace_NotOurs: what a client has sent for its trace reaches the instance if nobody collects
// traces here, and its wish not to be recorded if somebody does.
func TestTrace_NotOurs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, got, spans := gatetest.NewWorld(t), make(parents, 1), tracetest.NewSpanRecorder()
		off := w.Add("n1", got)
		w.Serve(off, 3)
		gatetest.Ask(t, off, "GET", "/", "", "Traceparent", clientParent, "Tracestate", "vendor=1")
		if seen := <-got; seen != [2]string{clientParent, "vendor=1"} {
			t.Errorf("without a tracer the instance got %q", seen)
		}
		on := w.Add("n2", nil, traced(spans, sdk.ParentBased(sdk.AlwaysSample())))
		gatetest.Ask(t, on, "GET", "/", "", "Traceparent", strings.TrimSuffix(clientParent, "01")+"00")
		if seen := <-got; !strings.HasPrefix(seen[0], "00-"+clientTrace) || !strings.HasSuffix(seen[0], "-00") {
			t.Errorf("the instance got %q for a trace that is not recorded", seen)
		}
		if n := len(spans.Ended()); n != 0 {
			t.Errorf("%d spans were recorded against the client's wish", n)
		}
	})
}
