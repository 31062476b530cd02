// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
)

// answer is what a client makes of a stream in any API.
type answer struct {
	text, reasoning, finish, failure string
	// events are the stream's, and ends has the length of the text after each.
	events        []string
	ends          []int
	input, output int
}

func read(res response) (a answer) {
	terminator := "\n\n"
	if strings.Contains(res.ContentType, "ndjson") {
		terminator = "\n"
	}
	if res.Status != http.StatusOK {
		return answer{failure: res.Body}
	}
	for event := range strings.SplitAfterSeq(res.Body, terminator) {
		if event == "" {
			continue
		}
		e := gjson.Parse(event[max(strings.IndexByte(event, '{'), 0):])
		first := func(paths ...string) (value gjson.Result) {
			for _, path := range paths {
				if value = e.Get(path); value.Str != "" || value.Num != 0 {
					return value
				}
			}
			return gjson.Result{}
		}
		a.text += first("choices.0.delta.content", "choices.0.text", "delta.text", "message.content", "response",
			"content").Str
		a.reasoning += first("choices.0.delta.reasoning_content", "choices.0.delta.reasoning").Str
		if kind := e.Get("type").Str; kind == "response.output_text.delta" {
			a.text += e.Get("delta").Str
		} else if kind == "response.completed" || kind == "response.incomplete" {
			a.finish = kind
		}
		a.finish = cmp.Or(
			first("choices.0.finish_reason", "delta.stop_reason", "done_reason", "stop_type").Str,
			a.finish,
		)
		// SGLang does not tell them apart, but the gate does.
		a.finish = strings.Replace(a.finish, "stop_sequence", "end_turn", 1)
		a.failure = cmp.Or(a.failure, e.Get("error").Raw)
		n := first(
			"usage.prompt_tokens",
			"usage.input_tokens",
			"message.usage.input_tokens",
			"response.usage.input_tokens",
			"prompt_eval_count",
			"tokens_evaluated",
		).Int()
		if n > 0 {
			a.input = int(n + first("usage.cache_read_input_tokens", "message.usage.cache_read_input_tokens").Int())
		}
		a.output = cmp.Or(
			int(
				first("usage.completion_tokens", "usage.output_tokens", "response.usage.output_tokens", "eval_count",
					"tokens_predicted").Int(),
			),
			a.output,
		)
		a.events, a.ends = append(a.events, event), append(a.ends, len(a.text))
	}
	return a
}

// cut is a stream whose first server is lost.
type cut struct {
	// first is what that server sends. next responds to the streamed requests that follow.
	first response
	next  post
	begun bool
}

// relay stands between a gate and a server.
type relay struct {
	server post
	url    string
	// cuts holds a *cut for each value of the header X-Cut.
	cuts sync.Map
}

func (r *relay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	body := string(must(io.ReadAll(req.Body)))
	stored, _ := r.cuts.Load(req.Header.Get("X-Cut"))
	c, _ := stored.(*cut)
	generates := gjson.Get(body, "stream").Bool() && !strings.HasSuffix(req.URL.Path, "/count_tokens")
	var res response
	switch {
	case req.Method != http.MethodPost: // a health check
		return
	case c == nil || !generates || gjson.Get(body, `messages.#(content=="Hello")`).Exists():
		// A probe.
		res = r.server(req.URL.Path, body)
	case c.begun:
		res = c.next(req.URL.Path, body)
	default:
		res, c.begun = c.first, true
		defer panic(http.ErrAbortHandler)
	}
	w.Header().Set("Content-Type", res.ContentType)
	w.WriteHeader(res.Status)
	_ = http.NewResponseController(w).Flush()
	_, _ = io.WriteString(w, res.Body)
	_ = http.NewResponseController(w).Flush()
}

// oneNode is a cluster whose only node is always the primary.
type oneNode struct{}

func (oneNode) Primary(string) routing.Primary {
	return routing.Primary{Node: "n1", Holder: "n1", Epoch: 1, Exists: true}
}
func (oneNode) Standbys(string) []string         { return nil }
func (oneNode) Peer(string) (routing.Peer, bool) { return routing.Peer{}, false }
func (oneNode) Changed() <-chan struct{}         { return nil }

// startRelay also starts the gate.
func startRelay(t *testing.T, kind string, server post, mode resume.Mode) *relay {
	t.Helper()
	r := &relay{server: server}
	front := httptest.NewServer(r)
	t.Cleanup(front.Close)
	g := must(proxy.New(proxy.Config{
		Group: "g", Resume: mode,
		Node:    "n1",
		Cluster: oneNode{}, Kind: func(string) string { return kind },
		Logger: slog.New(slog.DiscardHandler),
		Instances: []serverside.Instance{{
			Group:   "g",
			Address: front.Listener.Addr().String(),
			Kind:    kind,
			Lease:   func() (uint64, bool) { return 1, true },
			Holds:   func(uint64) bool { return true },
			Ready:   func() bool { return true },
		}},
	}))
	listener := must(new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0"))
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = g.Run(ctx, listener) })
	t.Cleanup(func() {
		stop()
		running.Wait()
	})
	r.url = "http://" + listener.Addr().String()
	return r
}

// ask sends a request through the gate.
func (r *relay) ask(path, body string, c *cut) answer {
	id := rand.Text()
	r.cuts.Store(id, c)
	res, err := send(http.MethodPost, r.url+path, body, "X-Cut", id)
	a := read(res)
	if err != nil {
		a.failure = cmp.Or(a.failure, err.Error())
	}
	return a
}
