// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/primary/spare"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/memdir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var spareModels = []string{"a", "b", "c"}

// spareFleet has three models on a host each, and a fourth host whose one GPU is a spare for all of
// them.
type spareFleet struct {
	localFleet
	t *testing.T
	// gpu is a UUID, because the locks of spare GPUs are shared by the whole machine.
	gpu, data string
	// env is for all nodes.
	env []string
	// expected is the code of the problems that awaitCalm accepts, or "".
	expected problem.Code
	// nodes are by the path of their directory, such as HOST/a-1.
	nodes map[string]*proc.Process
}

// startSpareFleet takes the keys of each model but hosts and spares, and returns when the spare has
// been tried.
func startSpareFleet(t *testing.T, keys func(f *spareFleet, model, host string) string) *spareFleet {
	at := newAddresses()
	f := &spareFleet{
		t:     t,
		gpu:   fmt.Sprintf("GPU-%x", rand.Text()[:8]),
		data:  memdir.New(t),
		nodes: map[string]*proc.Process{},
	}
	f.at = append(at, strings.TrimSuffix(at[0], "1")+"4")
	t.Cleanup(func() { _ = os.Remove("/dev/shm/hastate-spare-gpu-" + f.gpu) })
	text := fmt.Sprintf("hosts: [%s]\nmodels:\n", strings.Join(f.at, ", "))
	for i, model := range spareModels {
		text += fmt.Sprintf("  %s: {hosts: [%s], spares: {%s: [%s]}, %s}\n",
			model, f.at[i], f.at[3], f.gpu, keys(f, model, f.at[i]))
	}
	f.localFleet = initFleetFile(t, hactlPath, f.at, text)
	t.Cleanup(func() {
		if t.Failed() {
			for name, p := range f.nodes {
				t.Logf("%s:\n%s", name, p.Tail())
			}
		}
	})
	for host := range f.at {
		f.startHost(host)
	}
	f.awaitCalm()
	return f
}

// names returns the keys in nodes of a host's nodes.
func (f *spareFleet) names(host int) []string {
	names := []string{f.at[host]}
	configs, _ := filepath.Glob(filepath.Join(f.dir, f.at[host], "*", "hanode.yaml"))
	for _, config := range configs {
		names = append(names, filepath.Join(f.at[host], filepath.Base(filepath.Dir(config))))
	}
	return names
}

func (f *spareFleet) processes(host int) (all []*proc.Process) {
	for _, name := range f.names(host) {
		all = append(all, f.nodes[name])
	}
	return all
}

// startHost starts those of a host's nodes that do not run.
func (f *spareFleet) startHost(host int) {
	for _, name := range f.names(host) {
		if p := f.nodes[name]; p == nil || !p.Running() {
			data := filepath.Join(f.data, strings.ReplaceAll(name, "/", "-"))
			f.nodes[name] = start(f.t, proc.Spec{
				Name: name, Path: hanodePath, Env: append([]string{"HOME=" + f.data}, f.env...),
				Args: []string{"run", "--config", filepath.Join(f.dir, name, "hanode.yaml"), "--data-dir", data},
			})
		}
	}
}

// pass is for the length of a fault, and for the time between two looks.
func (f *spareFleet) pass(d time.Duration) { _ = retry.Sleep(f.t.Context(), d) }

func (f *spareFleet) hactl(args ...string) result {
	return runProgram(
		f.t,
		nil,
		hactlPath,
		append(args, "--endpoints", f.at[3]+":7001", "--tls-ca", filepath.Join(f.dir, "ca.pem"),
			"--tls-cert", filepath.Join(f.dir, "admin.pem"), "--tls-key", filepath.Join(f.dir, "admin.key"))...,
	)
}

// spares returns the status, and the spares in it by model.
func (f *spareFleet) spares() (*pb.StatusResponse, map[string]*pb.Spare) {
	st, spares := &pb.StatusResponse{}, map[string]*pb.Spare{}
	// The caller finds no spares.
	_ = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(f.hactl("status", "-o", "json").stdout), st)
	for _, s := range spare.All(st) {
		spares[s.GetGroup()] = s
	}
	return st, spares
}

func (f *spareFleet) awaitSpare(model, state string) (s *pb.Spare) {
	f.t.Helper()
	eventuallyWithin(f.t, 2*patience, "the spare of "+model+" to be "+state, func() error {
		f.pass(250 * time.Millisecond) // each look is a process
		_, spares := f.spares()
		if spares[model].GetState() != state {
			return fmt.Errorf("it is %v", spares[model])
		}
		s = spares[model]
		return nil
	})
	return s
}

// awaitCalm waits until all spares stand by, and status has no problems.
func (f *spareFleet) awaitCalm() {
	f.t.Helper()
	eventuallyWithin(f.t, 3*patience, "all spares to stand by", func() error {
		f.pass(time.Second) // each look is a process
		st, spares := f.spares()
		for _, model := range spareModels {
			if s := spares[model]; s.GetState() != "standing by" || s.GetHolds() || s.GetTrialDue() {
				return fmt.Errorf("the spare of %s is %v", model, s)
			}
		}
		for _, p := range st.GetProblemDetails() {
			if problem.Code(p.GetCode()) != f.expected {
				return fmt.Errorf("problems: %q", st.GetProblems())
			}
		}
		return nil
	})
}

// streamLoad is clients that stream completions through a gate, without retries.
type streamLoad struct {
	stop func()

	mu       sync.Mutex
	events   []time.Time
	complete int
	failures []error
	// pause is the longest wait for an event.
	pause time.Duration
}

// streamGate is where a streamLoad sends its requests.
type streamGate struct {
	client   *http.Client
	url, key string
}

// stream starts clients of the fourth host's gate.
func (f *spareFleet) stream(model string, clients, tokens int) *streamLoad {
	return streamGate{
		client: f.client,
		url:    "https://" + f.at[3] + ":8443",
		key:    f.key,
	}.stream(
		f.t,
		model,
		clients,
		tokens,
	)
}

// stream starts clients. stop lets their last requests finish.
func (g streamGate) stream(t *testing.T, model string, clients, tokens int) *streamLoad {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	l := &streamLoad{stop: func() {
		cancel()
		running.Wait()
	}}
	t.Cleanup(l.stop)
	body := fmt.Sprintf(`{"model":%q,"prompt":"Once upon a time","max_tokens":%d,"temperature":0,"stream":true}`,
		model, tokens)
	for range clients {
		running.Go(func() {
			for ctx.Err() == nil {
				err := l.read(t.Context(), g, body)
				l.mu.Lock()
				if err == nil {
					l.complete++
				} else {
					l.failures = append(l.failures, err)
				}
				l.mu.Unlock()
			}
		})
	}
	return l
}

func (l *streamLoad) read(ctx context.Context, g streamGate, body string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, g.url+"/v1/completions", strings.NewReader(body))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+g.key)
	last := time.Now()
	res, err := g.client.Do(req)
	if err != nil {
		_ = retry.Sleep(ctx, 100*time.Millisecond) // the gate is down
		return err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", res.Status, readAll(res.Body))
	}
	lines := bufio.NewScanner(res.Body)
	for lines.Scan() {
		switch line := lines.Text(); {
		case line == "data: [DONE]":
			return nil
		case strings.Contains(line, `"error"`):
			return errors.New(line)
		case strings.HasPrefix(line, "data: "):
			l.mu.Lock()
			l.events, l.pause, last = append(l.events, time.Now()), max(l.pause, time.Since(last)), time.Now()
			l.mu.Unlock()
		}
	}
	return errors.Join(errors.New("the stream ended early"), lines.Err())
}

// await waits for so many more complete streams.
func (l *streamLoad) await(t *testing.T, more int) {
	t.Helper()
	count := func() int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.complete
	}
	want := count() + more
	eventuallyWithin(t, 2*patience, "complete streams", func() error {
		if n := count(); n < want {
			return fmt.Errorf("%d of %d", n, want)
		}
		return nil
	})
}

// finish stops the clients, and fails the test if a request has failed.
func (l *streamLoad) finish(t *testing.T) {
	t.Helper()
	l.stop()
	if len(l.failures) > 0 {
		t.Errorf("%d requests failed and %d succeeded; the first: %v", len(l.failures), l.complete, l.failures[0])
	}
}

// rate returns the events per second while so many more streams complete.
func (l *streamLoad) rate(t *testing.T, streams int) float64 {
	t.Helper()
	began, n := time.Now(), 0
	l.await(t, streams)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, at := range l.events {
		if at.After(began) {
			n++
		}
	}
	return float64(n) / time.Since(began).Seconds()
}
