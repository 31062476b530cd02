// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func version(v string) *pb.ModelRef {
	return &pb.ModelRef{Name: "org/llama", Version: v, Digest: "sha256:" + v}
}

func TestFill(t *testing.T) {
	command := []string{"serve", "/models/{name}/{version}", "--name", "{name}"}
	got, err := fill(command, version("7"))
	if err != nil || !slices.Equal(got, []string{"serve", "/models/org/llama/7", "--name", "org/llama"}) {
		t.Errorf("%q, %v", got, err)
	}
	for _, bad := range []*pb.ModelRef{
		nil,
		{Digest: "sha256:1"},
		{Name: "--privileged", Version: "7"},
		{Name: "llama", Version: "../7"},
		{Name: "llama", Version: "$(id)"},
		{Name: "llama", Version: "7;id"},
		{Name: "llama"},
	} {
		if got, err := fill(command, bad); err == nil {
			t.Errorf("%v became %q", bad, got)
		}
	}
	if plain, err := fill([]string{"serve", "{other}"}, nil); err != nil || len(plain) != 2 {
		t.Errorf("%q, %v", plain, err)
	}
}

// To load another model is to start the server anew with it; if that cannot serve the former one
// comes back.
func TestAttach_Load(t *testing.T) {
	t.Parallel()
	s := run(t, `trap 'rm -f $DIR/ready; exit 0' TERM; [ {version} != broken ] || exit 3; touch $DIR/ready; `+idle,
		func(c *Config) { c.Model, c.Crashes = version("7"), 2 })
	health := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if _, err := os.Stat(filepath.Join(s.dir, "ready")); err != nil {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer health.Close()
	in, err := s.Attach(adapter.Config{
		Kind:     adapter.KindHTTP,
		Target:   health.URL,
		Interval: 20 * time.Millisecond,
		Killable: true,
	})
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	ctx := within(t)
	found, done := &seen{}, make(chan struct{})
	go func() {
		defer close(done)
		_ = in.Watch(t.Context(), found.add)
	}()
	t.Cleanup(func() { <-done })
	readyWith := func(v string) func(adapter.Status) bool {
		return func(st adapter.Status) bool { return isReady(st) && st.Model.GetVersion() == v }
	}
	from := found.until(t, "ready with 7", 0, readyWith("7"))
	if err := in.Load(ctx, version("8")); err != nil {
		t.Fatal(err)
	}
	from = found.until(t, "ready with 8", from, readyWith("8"))
	if served, err := in.Promote(ctx, adapter.Promotion{Epoch: 4}); err != nil || served.GetDigest() != "sha256:8" {
		t.Errorf("it serves %v, %v", served, err)
	}
	// The former model is back when somebody reads why: nothing is started again then.
	err = in.Load(ctx, version("broken"))
	if err == nil || !strings.Contains(err.Error(), "exit code 3") || strings.Contains(err.Error(), "restarting at") {
		t.Errorf("a model that cannot be loaded: %v", err)
	}
	found.until(t, "ready with 8 again", found.until(t, "gone", from, isGone), readyWith("8"))
}

// A server that ends again and again with one model gets another at once: it is not left alone for
// the sake of the former.
func TestAttach_LoadAfterACrashLoop(t *testing.T) {
	t.Parallel()
	s := run(t, `[ {version} != broken ] || exit 3; `+idle, func(c *Config) {
		c.Model, c.Crashes = version("broken"), 2
	})
	in, found := attachTo(t, s)
	from := found.until(t, "given up", 0, func(st adapter.Status) bool {
		return st.State == pb.InstanceState_INSTANCE_STATE_FAILED && st.Started.GetVersion() == "broken"
	})
	if err := in.Load(within(t), version("8")); err != nil {
		t.Fatal(err)
	}
	found.until(t, "ready with 8", from, func(st adapter.Status) bool {
		return isReady(st) && st.Started.GetVersion() == "8"
	})
}

// A crash loop with one model says nothing about another that is chosen at its end, or later.
func TestUse_AfterACrashLoop(t *testing.T) {
	c, err := New(Config{Command: []string{"sh", "-c", "{version}"}, Mark: "none", Model: version("broken")})
	if err != nil {
		t.Fatal(err)
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	rests := func() Phase {
		c.rest(over, &EndedError{}, "", time.Hour, true)
		s, _ := c.State()
		return s.Phase
	}
	if got := rests(); got != Failed {
		t.Fatalf("phase %d after a crash loop", got)
	}
	for range 2 { // it may be asked for again before it was started
		if err := c.Use(t.Context(), version("8")); err != nil {
			t.Fatal(err)
		}
	}
	if s, _ := c.State(); s.Phase != Gone || rests() != Gone {
		t.Errorf("the other model is left alone, too: %+v", s)
	}
}
