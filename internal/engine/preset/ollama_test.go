// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// fakeOllama lists one model. Its time to expire is read when the list is asked for.
func fakeOllama(expires func(request string) time.Time) *fake {
	f := &fake{
		answers: map[string]reply{
			"GET /api/version":   ok(`{"version":"0.6.8"}`),
			"POST /api/generate": ok(`{"done":true}`),
		},
	}
	f.on = func(request string) {
		at := expires(request).Format(time.RFC3339Nano)
		if f.answers["GET /api/ps"].hang {
			return
		}
		f.answers["GET /api/ps"] = ok(fmt.Sprintf(`{"models":[{"name":"a:latest","digest":"00","expires_at":%q}]}`, at))
	}
	return f
}

// TestOllama_Loading: the list has a model that is still on its way, and later, when its runner is
// replaced, nothing is known of that.
func TestOllama_Loading(t *testing.T) { synctest.Test(t, ollamaLoading) }

func ollamaLoading(t *testing.T) {
	t.Helper()
	loads := true
	now := time.Now()
	f := fakeOllama(func(string) time.Time {
		if loads {
			now = now.Add(time.Millisecond)
		}
		return now
	})
	s := offline(t, "ollama", f)
	want := func(state pb.InstanceState, reason string) {
		t.Helper()
		if l := s.Probe(soon(t)); l.Reach != Answered || l.State != state || !strings.Contains(l.Reason, reason) {
			t.Errorf("got %+v, want %v with %q", l, state, reason)
		}
	}
	change := func(fn func()) {
		f.mu.Lock()
		defer f.mu.Unlock()
		fn()
	}
	want(live, "still loading")
	change(func() { loads = false })
	want(ready, "1 models in memory")
	change(func() { loads = true })
	want(ready, "")

	// From 0.32.4 on there is no list meanwhile.
	change(func() { f.answers["GET /api/ps"] = hangs })
	briefly := func(s Server) Probe {
		ctx, cancel := bound(t.Context(), 2*time.Second) // half of it is for what answers
		defer cancel()
		return s.Probe(ctx)
	}
	if l := briefly(s); l.State != ready || !strings.Contains(l.Reason, "is blocked") {
		t.Errorf("with a model that it had: %+v", l)
	}
	if l := briefly(offline(t, "ollama", f)); l.Reach != Answered || l.State != live {
		t.Errorf("with its first model: %+v", l)
	}
	change(func() { f.answers["GET /api/version"] = hangs })
	if l := briefly(s); l.Reach != Silent {
		t.Errorf("nothing answers: %+v", l)
	}
}

// TestOllama_MuteLoad: a load that gets no answer is asked for again, but not while the model is on
// its way.
func TestOllama_MuteLoad(t *testing.T) { synctest.Test(t, ollamaMuteLoad) }

func ollamaMuteLoad(t *testing.T) {
	t.Helper()
	const listed = `{"models":[{"name":"a:latest","digest":"00"}]}`
	asked, probes := 0, 0
	f := &fake{answers: map[string]reply{"GET /api/ps": ok(`{"models":[]}`)}}
	f.on = func(request string) {
		switch request {
		case "GET /api/ps":
			probes++
			fallthrough
		case "GET /api/tags":
			return
		}
		asked++
		f.answers["POST /api/generate"] = hangs
		if asked == 3 {
			f.answers["POST /api/generate"], f.answers["GET /api/ps"] = ok(`{"done":true}`), ok(listed)
		}
	}
	s := offline(t, "ollama", f).(*ollama)
	s.patience = 20 * time.Millisecond
	if err := s.Load(soon(t), &pb.ModelRef{Name: "a"}); err != nil || asked != 3 || probes != 3 {
		t.Errorf("%v after %d requests and %d probes", err, asked, probes)
	}
	for _, c := range []struct {
		name     string
		patience time.Duration
		list     reply
		tags     string
	}{
		{"on its way", s.patience, ok(listed), `{}`},
		{"nobody knows", s.patience, says(502, `{}`), `{}`},
		{
			"it has much to read",
			s.patience,
			ok(`{"models":[]}`),
			`{"models":[{"name":"b:v1","size":1},{"name":"a:latest","size":40000000000}]}`,
		},
		{"too little time is left for another", 700 * time.Millisecond, ok(`{"models":[]}`), `{}`},
	} {
		f.mu.Lock()
		asked = 0
		f.answers["GET /api/ps"], f.answers["GET /api/tags"] = c.list, ok(c.tags)
		f.mu.Unlock()
		s.patience = c.patience
		err := s.Load(briefly(t), &pb.ModelRef{Name: "a"})
		f.mu.Lock()
		if err == nil || asked != 1 {
			t.Errorf("%s: %v after %d requests", c.name, err, asked)
		}
		f.mu.Unlock()
	}
}

// TestOllama_LoadsAsBefore: a model is loaded with the context that its clients have given it, as
// one of them may be having it loaded just now. If there is no room for that the next try is
// without.
func TestOllama_LoadsAsBefore(t *testing.T) {
	f := &fake{answers: map[string]reply{
		"GET /api/ps":   ok(`{"models":[{"name":"a:latest","digest":"00","context_length":32768}]}`),
		"GET /api/tags": ok(`{}`),
	}}
	s := open(t, "ollama", Config{Target: serve(t, f), Model: "a"})
	if l := s.Probe(soon(t)); l.State != pb.InstanceState_INSTANCE_STATE_READY {
		t.Fatalf("got %+v", l)
	}
	answers := func(ps, generate reply) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.answers["GET /api/ps"], f.answers["POST /api/generate"] = ps, generate
	}
	answers(ok(`{"models":[]}`), says(500, `{"error":"model requires more system memory"}`))
	if l := s.Probe(soon(t)); l.State != pb.InstanceState_INSTANCE_STATE_LIVE {
		t.Fatalf("got %+v", l)
	}
	for _, want := range []string{
		`{"keep_alive":-1,"model":"a:latest","options":{"num_ctx":32768},"stream":false}`,
		`{"keep_alive":-1,"model":"a:latest","stream":false}`,
	} {
		if err := s.Load(soon(t), &pb.ModelRef{Name: "a"}); err == nil {
			t.Error("it has loaded the model")
		}
		if got := f.body("POST /api/generate"); got != want {
			t.Errorf("asked for %s, want %s", got, want)
		}
	}
}

// TestOllama_Idle: only the last request that ends sets the time at which the model expires.
func TestOllama_Idle(t *testing.T) {
	for name, c := range map[string]struct {
		// moves is by how much each request moves it.
		moves func(request string) time.Duration
		idle  bool
	}{
		"idle": {func(request string) time.Duration {
			if strings.HasPrefix(request, "POST") {
				return time.Second
			}
			return 0
		}, true},
		"others are answered":                      {func(string) time.Duration { return 0 }, false},
		"the first request since the load goes on": {func(string) time.Duration { return time.Millisecond }, false},
	} {
		t.Run(name, func(t *testing.T) {
			at := time.Now()
			f := fakeOllama(func(request string) time.Time {
				at = at.Add(c.moves(request))
				return at
			})
			idle, err := open(t, "ollama", Config{Target: serve(t, f)}).(Idler).Idle(soon(t))
			if err != nil || idle != c.idle {
				t.Errorf("got %v, %v, want %v", idle, err, c.idle)
			}
		})
	}
}
