// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/preset"
)

func TestResolveFence(t *testing.T) {
	const target, upstream = "http://127.0.0.1:8000", "127.0.0.1:8000"
	for name, tc := range map[string]struct {
		cfg      Config
		upstream string
		want     Fence
	}{
		"default": {Config{Kind: "vllm", Target: target}, upstream, FenceGate},
		"auto": {
			Config{Kind: "ollama", Target: "http://LocalHost:11434/v1", Fence: FenceAuto},
			"[::1]:11434",
			FenceGate,
		},
		"gRPC preset":       {Config{Kind: "oip", Target: "127.0.0.2:8001"}, upstream, FenceGate},
		"no gate":           {Config{Kind: "vllm", Target: target}, "", FenceKill},
		"remote target":     {Config{Kind: "vllm", Target: "http://192.0.2.1:8000"}, upstream, FenceKill},
		"published address": {Config{Kind: "vllm", Target: target}, "gpu1.example:8000", FenceKill},
		"demote hook": {
			Config{Kind: "vllm", Target: target, Hooks: Hooks{Demote: []string{"true"}}},
			upstream,
			FenceKill,
		},
		"promote hook": {
			Config{Kind: "vllm", Target: target, Hooks: Hooks{Promote: []string{"true"}}},
			upstream,
			FenceKill,
		},
		"kind grpc":     {Config{Kind: KindGRPC, Target: upstream}, upstream, FenceKill},
		"explicit kill": {Config{Kind: "vllm", Target: target, Fence: FenceKill}, upstream, FenceKill},
		"explicit gate": {Config{Kind: KindTCP, Target: "192.0.2.1:8000", Fence: FenceGate}, upstream, FenceGate},
	} {
		if got := tc.cfg.ResolveFence(tc.upstream); got != tc.want {
			t.Errorf("%s: %q, want %q", name, got, tc.want)
		}
	}
}

// A new preset must be classified: it gets the gate by default unless it is listed here.
func TestResolveFence_EveryPreset(t *testing.T) {
	generic := []string{"grpc-health", "http", "tcp"}
	for _, kind := range preset.Names() {
		got := Config{Kind: kind, Target: "127.0.0.1:8000"}.ResolveFence("127.0.0.1:8000")
		if (got == FenceKill) != slices.Contains(generic, kind) {
			t.Errorf("%s: %q", kind, got)
		}
	}
}

func TestFence_UnknownValue(t *testing.T) {
	err := Config{Kind: "vllm", Target: "http://127.0.0.1:8000", Fence: "stonith"}.Validate()
	if !errors.Is(err, hastate.ErrInvalid) || !strings.Contains(err.Error(), `unknown fence "stonith"`) {
		t.Errorf("got %v", err)
	}
}

// With the gate as the fence no hook is needed, the server is not contacted, and the epoch is over.
func TestFenceGate_Demote(t *testing.T) {
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { requests.Add(1) }))
	defer server.Close()
	for _, kind := range []string{"vllm", "ollama", KindHTTP} {
		in, err := Open(Config{Kind: kind, Target: server.URL, Fence: FenceGate})
		if err != nil {
			t.Fatalf("%s: %v", kind, err)
		}
		if err := in.Demote(t.Context(), Demotion{Epoch: 7}); err != nil {
			t.Errorf("%s: demote: %v", kind, err)
		}
		if _, err := in.Promote(t.Context(), Promotion{Epoch: 7}); !errors.Is(err, hastate.ErrFenced) {
			t.Errorf("%s: promote under the demoted epoch: %v", kind, err)
		}
		_ = in.Close()
	}
	if n := requests.Load(); n != 0 {
		t.Errorf("the server got %d requests", n)
	}
}

func TestFenceGate_RunsDemoteHook(t *testing.T) {
	for _, kind := range []string{"vllm", KindHTTP} {
		in, err := Open(Config{
			Kind:   kind,
			Target: "http://127.0.0.1:8000",
			Fence:  FenceGate,
			Hooks:  Hooks{Demote: []string{"false"}},
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := in.Demote(t.Context(), Demotion{Epoch: 7}); err == nil {
			t.Errorf("%s: a failed demote hook counts as success", kind)
		}
		_ = in.Close()
	}
}
