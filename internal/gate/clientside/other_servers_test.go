// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const callRequest = `{"messages":[{"role":"user","content":"Go."}],"stream":true,` +
	`"tools":[{"type":"function","function":{"name":"f"}}]}`

// callServer is a llama.cpp that writes one tool call, slowly.
type callServer struct {
	// old is set if it renders no prompts, and so continues nothing.
	old bool
	// down is set while it is restarting.
	down atomic.Bool
	// dies is set if it goes down in its next call.
	dies atomic.Bool
}

// callPause is how long a callServer rests in the middle of a call.
const callPause = 500 * time.Millisecond

func (s *callServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	data, _ := io.ReadAll(r.Body)
	body := gjson.ParseBytes(data)
	switch {
	case s.down.Load():
		w.WriteHeader(http.StatusServiceUnavailable)
	case r.URL.Path == gatetest.ChatPath:
		s.generate(w, r, body.Get("messages.1.content").Str)
	default:
		answerCallProbe(w, r, body, s.old)
	}
}

// answerCallProbe responds to a request that generates nothing. An old server renders no prompts.
func answerCallProbe(w http.ResponseWriter, r *http.Request, body gjson.Result, old bool) {
	switch {
	case r.Method == http.MethodGet:
	case r.URL.Path != "/apply-template" || old:
		http.NotFound(w, r)
	case body.Get("add_generation_prompt").Bool() && body.Get("continue_final_message").Bool():
		w.WriteHeader(http.StatusBadRequest)
	default:
		var prompt strings.Builder
		for _, message := range body.Get("messages").Array() {
			prompt.WriteString("<turn>" + message.Get("content").Str)
			for _, call := range message.Get("tool_calls.#.function").Array() {
				fmt.Fprintf(&prompt, "<call %s>%s</call>", call.Get("name").Str, call.Get("arguments").Str)
			}
		}
		fmt.Fprintf(w, `{"prompt":%q}`, prompt.String())
	}
}

// sendCall sends a chunk with these fields of a call's function.
func sendCall(w http.ResponseWriter, r *http.Request, function string) {
	const chunk = `data: {"choices":[{"delta":{"tool_calls":[{"index":0,"id":"c","function":{%s}}]}}]}` + "\n\n"
	gatetest.Respond(w, r, "text/event-stream", fmt.Sprintf(chunk, function))
}

func (s *callServer) generate(w http.ResponseWriter, r *http.Request, written string) {
	if written == "" {
		sendCall(w, r, `"name":"f","arguments":"{\"a\": \"first"`)
		wait.Elapse(callPause)
		if s.dies.Swap(false) {
			s.down.Store(true)
			panic(http.ErrAbortHandler)
		}
	}
	if !strings.HasSuffix(written, "</call>") {
		sendCall(w, r, `"arguments":" second\"}"`)
	}
	gatetest.Respond(w, r, "text/event-stream", gatetest.LastChunks)
}

// callPool is a pool whose requests go to n1, which has the version v1.
type callPool struct {
	world         *gatetest.World
	entry         *gatetest.Node
	first, second callServer
	// secondVersion is the model version of n2.
	secondVersion atomic.Value
}

func startCallPool(t *testing.T, secondVersion string, secondIsOld bool) *callPool {
	t.Helper()
	p := &callPool{world: gatetest.NewWorld(t)}
	p.second.old = secondIsOld
	p.secondVersion.Store(secondVersion)
	version := func(_, node string) string {
		switch {
		case node == "n2":
			return p.secondVersion.Load().(string)
		case p.first.down.Load():
			return ":"
		}
		return "v1"
	}
	pooled := func(c *proxy.Config) {
		c.Balance = proxy.BalanceSpill
		c.Members = func(string) []string { return []string{"n1", "n2"} }
		c.Model = version
		for i := range c.Instances {
			c.Instances[i].Status = func() serverside.InstanceStatus {
				return serverside.InstanceStatus{Model: version("", c.Node)}
			}
		}
	}
	first := p.world.Add("n1", &p.first, gatetest.InferenceGroup, likeFleet, pooled)
	p.world.Add("n2", &p.second, gatetest.InferenceGroup, likeFleet, pooled)
	p.entry = p.world.Add("n3", nil, gatetest.InferenceGroup, likeFleet, pooled)
	p.world.Serve(first, 7)
	gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(p.entry.Pool())) }, 2))

	// The first calls wait for the probes of both servers.
	for range 2 {
		p.call(t, func() {})
		p.entry.ClientSide.AwaitPrefillProbes()
	}
	return p
}

// call requires a whole call, and reports whether it was streamed. begun runs at its first byte.
func (p *callPool) call(t *testing.T, begun func()) (streamed bool) {
	t.Helper()
	began := time.Now()
	client := gatetest.Browser(t)
	client.Timeout = 0
	res, err := client.Post("http://"+p.entry.Address+gatetest.ChatPath, "application/json",
		strings.NewReader(callRequest))
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	_, _ = res.Body.Read(make([]byte, 1))
	streamed = time.Since(began) < callPause
	begun()

	rest, err := io.ReadAll(res.Body)
	got := string(rest)
	if err != nil || strings.Count(got, "first") != 1 || strings.Count(got, "second") != 1 {
		t.Errorf("%v after %s", err, got)
	}
	return streamed
}

func TestCalls_StreamOnlyIfAnotherServerCanFinish(t *testing.T) {
	for name, c := range map[string]struct {
		version      string
		old, streams bool
	}{
		"an equal server":       {version: "v1", streams: true},
		"another version":       {version: "v2"},
		"a server that is old":  {version: "v1", old: true},
		"a server that is down": {version: ":", streams: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startCallPool(t, c.version, c.old)
				p.first.dies.Store(c.version != ":")
				if streamed := p.call(t, func() {}); streamed != c.streams {
					t.Errorf("streamed is %v", streamed)
				}
			})
		})
	}
}

// The other server returns unfit once the client has half of a call, and the restart outlasts the
// hold time.
func TestCalls_WaitForTheirServer(t *testing.T) {
	for version, old := range map[string]bool{"v2": false, "v1": true} {
		t.Run(version, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := startCallPool(t, ":", old)
				p.first.dies.Store(true)
				streamed := p.call(t, func() {
					p.secondVersion.Store(version)
					p.world.SetPrimary(routing.Primary{Node: "n2", Epoch: 8, Exists: true, AnyRestarting: true})
					time.AfterFunc(3*time.Minute, func() { p.first.down.Store(false) })
				})
				if !streamed {
					t.Error("the call was buffered")
				}
			})
		})
	}
}
