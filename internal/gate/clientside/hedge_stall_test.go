// SPDX-License-Identifier: Apache-2.0

package clientside_test

import (
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/gate/serverside"
	"github.com/hastate/hastate/internal/testutil/gatetest"
)

// stalledStatus is that of a server that its health checks have ejected for a stall.
var stalledStatus = serverside.InstanceStatus{Steps: 7, Suspicion: evidence.Suspicion{Stuck: 5 * time.Second}}

// scriptedAttempt is what a server does with one attempt of a stream.
type scriptedAttempt struct {
	// reads is the time until it responds with one word.
	reads time.Duration
	// status, unless it is nil, is what the server reports from the start of the attempt. The server
	// then sends its headers at once, as vLLM does.
	status *serverside.InstanceStatus
	// blocks holds those headers back.
	blocks bool
	// dies ends the attempt at once, without a response.
	dies bool
	// It then finishes the stream, unless one of these is set.
	crashes, hangs bool
}

// scriptedPool is four servers, which treat the attempts of one stream as a script says.
type scriptedPool struct {
	// script has an entry for each attempt. The last one repeats.
	script   []scriptedAttempt
	attempts atomic.Int64
	// lastToRespond is the number of the attempt that has sent the latest word.
	lastToRespond atomic.Int64
	nodes         []*gatetest.Node
}

// start returns a gate in front of the pool.
func (p *scriptedPool) start(t *testing.T) *gatetest.Node {
	t.Helper()
	names := []string{"n1", "n2", "n3", "n4"}
	pooled := func(c *proxy.Config) {
		c.Balance = proxy.BalanceSpill
		c.Members = func(string) []string { return names }
	}

	w := gatetest.NewWorld(t)
	for _, name := range names {
		var status atomic.Pointer[serverside.InstanceStatus]
		status.Store(&serverside.InstanceStatus{Steps: 7})
		reports := func(c *proxy.Config) {
			c.Instances[0].Status = func() serverside.InstanceStatus { return *status.Load() }
		}
		p.nodes = append(p.nodes, w.Add(name, p.server(&status), gatetest.InferenceGroup, pooled, reports))
	}
	entry := w.Add("entry", nil, gatetest.InferenceGroup, pooled, func(c *proxy.Config) {
		gatetest.SetProbeTimeout(c, time.Second)
	})
	w.Serve(p.nodes[0], 7)
	gatetest.Until(t, gatetest.Equals("servers", func() int64 { return int64(len(entry.Pool())) }, 4))
	return entry
}

func (p *scriptedPool) server(status *atomic.Pointer[serverside.InstanceStatus]) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body)
		if r.URL.Path == gatetest.ChatPath { // a chat never ends
			<-r.Context().Done()
		}
		if r.URL.Path != gatetest.TextPath {
			return
		}
		number := p.attempts.Add(1)
		attempt := p.script[min(int(number), len(p.script))-1]
		if attempt.dies {
			panic(http.ErrAbortHandler)
		}
		send := func(data string) {
			_, _ = io.WriteString(w, "data: "+data+"\n\n")
			_ = http.NewResponseController(w).Flush()
		}
		w.Header().Set("Content-Type", "text/event-stream")
		if attempt.status != nil {
			status.Store(attempt.status)
		}
		if attempt.status != nil && !attempt.blocks {
			_ = http.NewResponseController(w).Flush()
		}
		if retry.Sleep(r.Context(), attempt.reads) != nil {
			return
		}

		status.Store(&serverside.InstanceStatus{Steps: 8})
		p.lastToRespond.Store(number)
		send(`{"id":"c","choices":[{"index":0,"text":" word","finish_reason":null}]}`)
		_ = retry.Sleep(r.Context(), time.Second)
		switch {
		case attempt.crashes:
			panic(http.ErrAbortHandler)
		case attempt.hangs:
			status.Store(&stalledStatus)
			<-r.Context().Done()
		default:
			send(`{"id":"c","choices":[{"index":0,"text":"","finish_reason":"stop"}]}`)
			send("[DONE]")
		}
	}
}

// streamWords returns how many words a client gets. Its stream must end within 40 s.
func streamWords(t *testing.T, entry *gatetest.Node) int {
	t.Helper()
	body := strings.NewReader(gatetest.Completion(gatetest.TextPath, ""))
	url := "http://" + entry.Address + gatetest.TextPath
	req, _ := http.NewRequestWithContext(t.Context(), "POST", url, body)
	client := &http.Client{Transport: gatetest.Browser(t).Transport, Timeout: 40 * time.Second}
	res, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(text), " word")
}

func TestStall_AStreamLeavesASecondServer(t *testing.T) {
	var (
		works   = scriptedAttempt{}
		crashes = scriptedAttempt{crashes: true}
		hangs   = scriptedAttempt{reads: 2 * time.Second, hangs: true}
		isHung  = scriptedAttempt{reads: time.Hour, status: &stalledStatus, blocks: true}
		isSlow  = scriptedAttempt{reads: 20 * time.Second, status: &stalledStatus, blocks: true}
	)
	for name, script := range map[string][]scriptedAttempt{
		"the next server is hung":              {crashes, isHung, works},
		"the hedge's server is hung":           {hangs, isHung, works},
		"the winner of a race hangs":           {isHung, hangs, works},
		"leaving does not count as a crash":    {crashes, hangs, isHung, works},
		"only once if all read slowly":         {crashes, isSlow, isSlow},
		"only once in a race, if all are slow": {hangs, isSlow, isSlow},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool := &scriptedPool{script: script}
				words := streamWords(t, pool.start(t))

				// One attempt of each script is given up before its word.
				if words != len(script)-1 {
					t.Errorf("%d words", words)
				}
				if attempts := int(pool.attempts.Load()); attempts != len(script) {
					t.Errorf("%d attempts, want %d", attempts, len(script))
				}
			})
		})
	}
}

func TestStall_ARequestThatWasLostTwiceHasOneCopy(t *testing.T) {
	var (
		crashes = scriptedAttempt{crashes: true}
		dies    = scriptedAttempt{dies: true}
		hangs   = scriptedAttempt{hangs: true}
		stalls  = scriptedAttempt{reads: 10 * time.Second, status: &stalledStatus}
		reads   = scriptedAttempt{reads: 15 * time.Second}
		works   = scriptedAttempt{}
	)
	for name, test := range map[string]struct {
		script []scriptedAttempt
		winner int64
	}{
		"after one loss it is hedged":       {[]scriptedAttempt{crashes, stalls, reads}, 2},
		"after two it moves, and only once": {[]scriptedAttempt{crashes, crashes, stalls, stalls}, 4},
		"a lost hedge is the second loss":   {[]scriptedAttempt{crashes, stalls, dies, stalls, works}, 5},
		"with output it is hedged again":    {[]scriptedAttempt{crashes, crashes, stalls, hangs, works}, 5},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				pool := &scriptedPool{script: test.script}
				streamWords(t, pool.start(t))
				if got := pool.lastToRespond.Load(); got != test.winner {
					t.Errorf("attempt %d has finished the stream, want %d", got, test.winner)
				}
				if attempts := int(pool.attempts.Load()); attempts != len(test.script) {
					t.Errorf("%d attempts, want %d", attempts, len(test.script))
				}
			})
		})
	}
}

func TestStall_ARequestWithoutOutputStallsAtMostTwoServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &scriptedPool{script: []scriptedAttempt{{reads: 30 * time.Second, status: &stalledStatus}}}
		if words := streamWords(t, pool.start(t)); words != 1 || pool.attempts.Load() != 2 {
			t.Errorf("%d words in %d attempts, want 1 in 2", words, pool.attempts.Load())
		}
	})
}

func TestStall_AStreamInTheQueueOfAWorkingServerStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full := &serverside.InstanceStatus{Steps: 7, Running: 2, Queued: 1}
		pool := &scriptedPool{script: []scriptedAttempt{{crashes: true}, {reads: 30 * time.Second, status: full}}}
		if words := streamWords(t, pool.start(t)); words != 2 || pool.attempts.Load() != 2 {
			t.Errorf("%d words in %d attempts, want 2 in 2", words, pool.attempts.Load())
		}
	})
}
