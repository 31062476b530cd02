// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// memoryServer is a model server that keeps all its responses open until release is closed, so that
// the gate has all requests at once. A response to X-Flood never ends, and is written as fast as it
// is read.
type memoryServer struct {
	started atomic.Int64
	release atomic.Pointer[chan struct{}]
}

func (s *memoryServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil || r.Header.Get("X-Load") == "" {
		return
	}
	event := `data: {"choices":[{"index":0,"delta":{"content":"` + strings.Repeat("x", 1000) + `"}}]}` + "\n\n"
	last := `data: {"choices":[{"index":0,"delta":{},"finish_reason":"stop"}]}` + "\n\ndata: [DONE]\n\n"
	if r.URL.Path == "/v1/responses" {
		event, last = "", `data: {"type":"response.completed","response":{"status":"completed","output":[]}}`+"\n\n"
	}
	w.Header().Set("Content-Type", "text/event-stream")
	_, err := io.WriteString(w, event)
	if r.Header.Get("X-Flood") != "" {
		// The gate has taken all it will once a write has blocked for a while.
		blocked := time.AfterFunc(time.Hour, sync.OnceFunc(func() { s.started.Add(1) }))
		defer blocked.Stop()
		for err == nil {
			blocked.Reset(3 * time.Second)
			_, err = io.WriteString(w, event)
		}
		return
	}
	_ = http.NewResponseController(w).Flush()
	s.started.Add(1)
	select {
	case <-*s.release.Load():
		_, _ = io.WriteString(w, last)
	case <-r.Context().Done():
	}
}

type memoryLoad struct {
	name, path      string
	requests, bytes int
	// flood is set if the clients stop reading, and mayRefuse if the gate cannot serve them all.
	flood, mayRefuse bool
}

// run returns how many requests had each result.
func (l memoryLoad) run(t *testing.T, gate string, server *memoryServer) map[string]int {
	ctx, cancel := context.WithTimeout(t.Context(), 4*patience)
	defer cancel()
	release, transport := make(chan struct{}), &http.Transport{}
	defer transport.CloseIdleConnections()
	server.started.Store(0)
	server.release.Store(&release)
	prompt := strings.Repeat("x", l.bytes)
	body := `{"stream":true,"messages":[{"role":"user","content":"` + prompt + `"}],"model":"m"}`
	if l.path == "/v1/responses" {
		body = `{"stream":true,"input":"` + prompt + `","model":"m"}`
	}
	results := make(chan string, l.requests)
	for range l.requests {
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+gate+l.path, strings.NewReader(body))
		req.Header = http.Header{"X-Load": {"1"}, "X-Flood": map[bool][]string{true: {"1"}}[l.flood]}
		go func() {
			res, err := transport.RoundTrip(req)
			if err != nil {
				results <- err.Error()
				return
			}
			defer res.Body.Close()
			if l.flood && res.StatusCode == http.StatusOK {
				<-release
				results <- "abandoned"
				return
			}
			switch text, err := io.ReadAll(res.Body); {
			case res.StatusCode == http.StatusServiceUnavailable && strings.Contains(string(text), "buffer is full"):
				results <- "refused"
			case err == nil &&
				res.StatusCode == http.StatusOK &&
				(strings.Contains(string(text), "[DONE]") || strings.Contains(string(text), "response.completed")):
				results <- "whole"
			default:
				results <- fmt.Sprintf("%d %v %s", res.StatusCode, err, text[max(0, len(text)-300):])
			}
		}()
	}
	tick := time.Tick(50 * time.Millisecond)
	for int(server.started.Load())+len(results) < l.requests && ctx.Err() == nil {
		<-tick
	}
	close(release)
	counts := map[string]int{}
	for range l.requests {
		counts[<-results]++
	}
	return counts
}

// TestWitnessMemory loads the gate of a witness that has 1 GiB. A test cannot rely on creating a
// cgroup, so the node gets the Go memory limit that it would derive from one, and the test checks
// the peak at which the kernel would have killed it.
func TestWitnessMemory(t *testing.T) {
	const limit = 1 << 30
	t.Setenv("GOMEMLIMIT", strconv.Itoa(limit/10*9))
	config := t.TempDir() + "/node.yaml"
	err := os.WriteFile(
		config,
		[]byte("gate: {routes: [{model: m, resume: always, balance: spread, store_responses: true}]}"),
		0o600,
	)
	if err != nil {
		t.Fatal(err)
	}
	server, gates := &memoryServer{}, addresses(t, 3)
	c := newCluster(t, options{profile: "wan", dirs: onDisk(t), nodeArgs: func(id string) []string {
		args := []string{"--config", config, "--gate-listen", gates[id[1]-'1']}
		if id != "n3" {
			s := httptest.NewServer(server)
			t.Cleanup(s.Close)
			// The servers share this process, and its CPU time, with thousands of clients.
			args = append(
				args, "--instance-kind", "http", "--instance-target", s.URL+"/health", "--instance-fence", "gate",
				"--instance-timeout", "30s",
			)
		}
		return args
	}})
	c.ready(2)
	_, epoch := c.serving(0)
	witness := c.host("n3")
	for _, l := range []memoryLoad{
		{name: "2,000 streams of 100 kB", path: "/v1/chat/completions", requests: 2000, bytes: 1e5},
		{name: "200 streams of 1 MB", path: "/v1/chat/completions", requests: 200, bytes: 1e6},
		{name: "64 bodies of 30 MB", path: "/v1/chat/completions", requests: 64, bytes: 30e6, mayRefuse: true},
		{name: "64 stored responses of 10 MB", path: "/v1/responses", requests: 64, bytes: 10e6, mayRefuse: true},
		{name: "100 clients that stop reading", path: "/v1/chat/completions", requests: 100, bytes: 1e5, flood: true},
	} {
		counts := l.run(t, gates[2], server)
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", witness.node.Pid()))
		found := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)
		if found == nil {
			t.Fatalf("%s: the witness has exited: %v", l.name, err)
		}
		peak, _ := strconv.Atoi(string(found[1]))
		t.Logf("%s: %v, peak so far %d MiB", l.name, counts, peak>>10)
		if peak<<10 >= limit {
			t.Errorf("%s: the witness needed more than 1 GiB", l.name)
		}
		served := counts["whole"] + counts["abandoned"]
		if served == 0 || served+counts["refused"] != l.requests || !l.mayRefuse && served != l.requests {
			t.Errorf("%s: requests failed", l.name)
		}
	}
	primary, now := c.serving(0)
	if now != epoch {
		t.Errorf("the lease was lost: epoch %d became %d", epoch, now)
	}
	kill(t, primary.node) // the next grant needs the witness's vote
	c.serving(now)
}
