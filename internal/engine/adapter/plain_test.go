// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"context"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const predictBody = `{"input": 1}`

// program is an HTTP server with POST /predict and no health route, in fake time.
type program struct {
	address string
	// blocked makes every request hang, as a handler does that blocks an event loop.
	blocked atomic.Bool
	// hung makes only /predict hang.
	hung atomic.Bool
	// delay is how long /predict takes, as a time.Duration.
	delay atomic.Int64
	// stalled is the gate's opinion of the request that waits.
	stalled atomic.Bool
	// instance is its adapter.
	instance adapter.Instance
	// output is the gate's count of responses.
	output atomic.Uint64
	// predictions counts the requests to /predict that had predictBody.
	predictions atomic.Int64

	mu sync.Mutex
	// waitingSince is when the gate's one request began, or zero if there is none.
	waitingSince time.Time
	cpu          evidence.CPU
}

func (p *program) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	predicts := r.Method == http.MethodPost && r.URL.Path == "/predict"
	switch {
	case p.blocked.Load(), predicts && p.hung.Load():
		<-r.Context().Done()
	case r.URL.Path == "/v1/models":
		_, _ = io.WriteString(w, `{"data": [{"id": "m"}]}`)
	case !predicts:
		http.NotFound(w, r)
	case string(body) == predictBody:
		p.predictions.Add(1)
		select {
		case <-time.After(time.Duration(p.delay.Load())):
		case <-r.Context().Done():
		}
	default:
		w.WriteHeader(http.StatusUnprocessableEntity)
	}
}

// beginRequest makes the gate report a request that gets no response.
func (p *program) beginRequest(cpu evidence.CPU) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waitingSince = time.Now()
	p.cpu = cpu
}

// work is the gate's report.
func (p *program) work() evidence.Work {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.waitingSince.IsZero() {
		return evidence.Work{Output: p.output.Load()}
	}
	age := time.Since(p.waitingSince) + time.Nanosecond
	return evidence.Work{
		Requests: 1, Busy: true, LongestWait: age, Unanswered: age,
		CPU: p.cpu, Stalled: p.stalled.Load(),
	}
}

// watchProgram starts a program, attaches it with cfg at the default interval, and promotes it.
func watchProgram(t *testing.T, cfg adapter.Config) (*program, *watched) {
	t.Helper()
	wait.OutlastDrains(t)
	listener, err := sockets.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &program{address: listener.Addr().String()}
	server := &http.Server{Handler: p, ReadHeaderTimeout: time.Minute}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() { _ = server.Close() })

	cfg.Target = strings.Replace(cfg.Target, "ADDRESS", p.address, 1)
	cfg.Interval = adapter.DefaultInterval
	cfg.Fence = adapter.FenceGate
	cfg.Work = p.work
	in := open(t, cfg)
	p.instance = in
	w := startWatch(t, in)
	wait.Elapse(5 * time.Second)
	if _, err := in.Promote(context.Background(), adapter.Promotion{Epoch: 1}); err != nil {
		t.Fatal(err)
	}
	return p, w
}

func (w *watched) want(t *testing.T, state pb.InstanceState, reason string) {
	t.Helper()
	if got, _ := w.last(); got.State != state || !strings.Contains(got.Reason, reason) {
		t.Fatalf("got %v (%s), want %v (%s)", got.State, got.Reason, state, reason)
	}
}

func (w *watched) wantNeverLost(t *testing.T) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	wasReady := false
	for _, status := range w.all {
		if wasReady && status.State != ready {
			t.Fatalf("it was %v: %s", status.State, status.Reason)
		}
		wasReady = status.State == ready
	}
	if !wasReady {
		t.Fatal("it was never ready")
	}
}

func plainHTTP(canary adapter.Canary) adapter.Config {
	return adapter.Config{Kind: adapter.KindHTTP, Target: "http://ADDRESS/health", Canary: canary}
}

func TestPlain_WithoutHealthRoute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, w := watchProgram(t, plainHTTP(adapter.Canary{Blind: true}))
		wait.Elapse(time.Minute)
		w.wantNeverLost(t)
		const want = "no health route (GET /health: 404), so any response counts as ready"
		if got, _ := w.last(); got.Reason != want {
			t.Errorf("the reason is %q, want %q", got.Reason, want)
		}
	})
}

func TestPlain_BlockedWhileItComputes(t *testing.T) {
	for name, canary := range map[string]adapter.Canary{
		"without a canary": {Blind: true},
		"with a canary":    {Path: "/predict", Body: predictBody},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, w := watchProgram(t, plainHTTP(canary))
				p.beginRequest(evidence.CPUBusy)
				p.blocked.Store(true)
				wait.Elapse(9 * time.Minute)
				w.wantNeverLost(t)
			})
		})
	}
}

func TestPlain_HangsWithARequest(t *testing.T) {
	for _, cfg := range []adapter.Config{
		plainHTTP(adapter.Canary{Blind: true}),
		{Kind: adapter.KindTCP, Target: "ADDRESS", Stall: adapter.Stall{Prefill: 5 * time.Minute}},
	} {
		t.Run(cfg.Kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, w := watchProgram(t, cfg)
				p.beginRequest(evidence.CPUIdle)
				wait.Elapse(295 * time.Second)
				w.wantNeverLost(t)
				wait.Elapse(10 * time.Second)
				if cfg.Stall.Prefill == 0 { // its client still waits, and nobody has set a limit
					w.want(t, pb.InstanceState_INSTANCE_STATE_READY, "stalled")
					return
				}
				w.want(t, pb.InstanceState_INSTANCE_STATE_FAILED, "no progress for 5m0s")
			})
		})
	}
}

func TestOwnCanary_FindsAnIdleHang(t *testing.T) {
	canary := adapter.Canary{Path: "/predict", Body: predictBody}
	for _, cfg := range []adapter.Config{
		plainHTTP(canary),
		{Kind: "openai", Target: "http://ADDRESS", Canary: canary},
	} {
		t.Run(cfg.Kind, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, w := watchProgram(t, cfg)
				wait.Elapse(time.Minute)
				w.wantNeverLost(t)
				if got := p.predictions.Load(); got < 5 || got > 8 {
					t.Errorf("%d canaries in a minute, want one every 10 s and one for the promotion", got)
				}

				p.hung.Store(true)
				wait.Elapse(105 * time.Second)
				w.want(t, pb.InstanceState_INSTANCE_STATE_FAILED, "POST /predict")
			})
		})
	}
}

// An image takes longer than a promotion has, and so does a queue at a server without batching.
func TestOwnCanary_Slow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := watchProgram(t, plainHTTP(adapter.Canary{Path: "/predict", Body: predictBody}))
		p.hung.Store(true)
		if _, err := p.instance.Promote(within(t, 10*time.Second), adapter.Promotion{Epoch: 2}); err != nil {
			t.Errorf("the group would have no primary: %v", err)
		}

		// A switchover needs proof.
		wantIs(t, p.instance.Canary(t.Context()), context.DeadlineExceeded)
		time.AfterFunc(20*time.Second, func() { p.output.Add(1) })
		if err := p.instance.Canary(t.Context()); err != nil {
			t.Errorf("a server that answers its clients is refused: %v", err)
		}
	})
}

// A canary may take 30 s in a health check, but a switchover waits for 10 s.
func TestOwnCanary_SlowerThanASwitchover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, w := watchProgram(t, plainHTTP(adapter.Canary{Path: "/predict", Body: predictBody}))
		p.delay.Store(int64(15 * time.Second))
		wait.Elapse(time.Minute)
		w.wantNeverLost(t)

		if err := p.instance.Canary(within(t, 10*time.Second)); err != nil {
			t.Fatalf("a healthy server is refused: %v", err)
		}
		began := time.Now()
		if _, err := p.instance.Promote(within(t, 10*time.Second), adapter.Promotion{Epoch: 2}); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took > time.Second {
			t.Errorf("the group had no primary for %v", took)
		}

		// Once the server has failed a health check, it is refused.
		p.hung.Store(true)
		wait.Elapse(time.Minute)
		wantIs(t, p.instance.Canary(within(t, 10*time.Second)), context.DeadlineExceeded)
	})
}

func TestOwnCanary_SwitchoverFindsANewHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, _ := watchProgram(t, plainHTTP(adapter.Canary{Path: "/predict", Body: predictBody}))
		p.delay.Store(int64(4 * time.Second))
		wait.Elapse(time.Minute)

		p.hung.Store(true)
		wantIs(t, p.instance.Canary(within(t, 10*time.Second)), context.DeadlineExceeded)
	})
}

// A longer promote timeout does not help a canary that exceeds stall.idle.
func TestOwnCanary_SwitchoverNamesStallIdle(t *testing.T) {
	for promoteTimeout, want := range map[time.Duration]bool{10 * time.Second: false, time.Minute: true} {
		synctest.Test(t, func(t *testing.T) {
			p, _ := watchProgram(t, plainHTTP(adapter.Canary{Path: "/predict", Body: predictBody}))
			p.delay.Store(int64(35 * time.Second))

			err := p.instance.Canary(within(t, promoteTimeout))
			if err == nil || strings.Contains(err.Error(), "raise stall.idle") != want {
				t.Errorf("with a promote timeout of %v: %v", promoteTimeout, err)
			}
		})
	}
}

func TestOwnCanary_SwitchoverBehindALongRequest(t *testing.T) {
	for name, c := range map[string]struct {
		cpu     evidence.CPU
		stalled bool
		refused bool
	}{
		"computes":       {cpu: evidence.CPUBusy},
		"in a container": {cpu: evidence.CPUUnknown},
		"uses no CPU":    {cpu: evidence.CPUIdle, refused: true},
		"stalled":        {cpu: evidence.CPUBusy, stalled: true, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p, _ := watchProgram(t, plainHTTP(adapter.Canary{Path: "/predict", Body: predictBody}))
				p.beginRequest(c.cpu)
				p.stalled.Store(c.stalled)
				p.delay.Store(int64(time.Minute))

				err := p.instance.Canary(within(t, 10*time.Second))
				if refused := err != nil; refused != c.refused {
					t.Errorf("got the error %v, want refused = %v", err, c.refused)
				}
			})
		})
	}
}

func TestOwnCanary_MistakeIsOnlyAWarning(t *testing.T) {
	for status, canary := range map[string]adapter.Canary{
		"404": {Path: "/missing", Body: predictBody},
		"422": {Path: "/predict", Body: `{"inptu": 1}`},
	} {
		t.Run(status, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, w := watchProgram(t, plainHTTP(canary))
				wait.Elapse(10 * time.Minute)
				w.wantNeverLost(t)
				w.want(t, ready, "check canary.path and canary.body: POST "+canary.Path+": "+status)
			})
		})
	}
}

func TestOwnCanary_Validate(t *testing.T) {
	for want, cfg := range map[string]adapter.Config{
		"canary.body needs canary.path":  plainHTTP(adapter.Canary{Body: predictBody}),
		`"predict" must be a path`:       plainHTTP(adapter.Canary{Path: "predict"}),
		"canary.body is not valid JSON":  plainHTTP(adapter.Canary{Path: "/predict", Body: "{input: 1}"}),
		"canaries -1 must be between":    plainHTTP(adapter.Canary{Failures: -1}),
		"this one of kind tcp is not":    {Kind: "tcp", Target: "localhost:1", Canary: adapter.Canary{Path: "/a"}},
		"canary cannot be set for kind ": {Kind: "grpc", Target: "localhost:1", Canary: adapter.Canary{Blind: true}},
	} {
		cfg.Fence = adapter.FenceGate
		if err := cfg.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
