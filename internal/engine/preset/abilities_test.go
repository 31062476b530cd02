// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestExamine_ApprovesOnlyWhatTheServerAllows(t *testing.T) {
	type replies = map[string]reply
	const adminRead, abort = "GET /hicache/storage-backend", "POST /abort_request"
	sglang := kept(sglangFake, replies{
		"GET /server_info": ok(`{"enable_memory_saver":true,"enable_weights_cpu_backup":true}`),
		"GET /v1/loads":    ok(`{"loads":[{}]}`),
	})
	devMode := kept(vllmFake, replies{"GET /is_sleeping": ok(`{"is_sleeping":false}`)})
	sleepMode := func(on string) replies {
		return kept(devMode, replies{
			"GET /server_info": ok(`{"vllm_config":{"model_config":{"enable_sleep_mode":` + on + `}}}`),
		})
	}
	for _, c := range []struct {
		name, preset string
		server       replies
		want         Finding
	}{
		{
			"no admin key",
			"sglang",
			kept(sglang, replies{adminRead: not(403)}),
			Finding{"sleep", FindingMissing, "start it with --admin-api-key"},
		},
		{
			"another key",
			"sglang",
			kept(sglang, replies{adminRead: not(401)}),
			Finding{"sleep", FindingMissing, "put the value of --admin-api-key"},
		},
		{"the admin key", "sglang", kept(sglang, replies{adminRead: ok("{}")}), Finding{"sleep", FindingOK, ""}},
		{"before 1.0", "sglang", kept(sglang, replies{adminRead: not(400)}), Finding{"sleep", FindingOK, ""}},
		{
			"abort refused",
			"sglang",
			kept(sglang, replies{abort: not(401)}),
			Finding{"silence", FindingMissing, "--admin-api-key"},
		},
		{"abort allowed", "sglang", kept(sglang, replies{abort: ok("")}), Finding{"silence", FindingOK, ""}},
		{"production mode", "vllm", vllmFake, Finding{"silence", FindingMissing, "needed only for kill fencing"}},
		{
			"no sleep mode",
			"vllm",
			sleepMode("false"),
			Finding{"sleep", FindingMissing, "start it with --enable-sleep-mode"},
		},
		{"sleep mode", "vllm", sleepMode("true"), Finding{"sleep", FindingOK, ""}},
		{"unknown sleep mode", "vllm", devMode, Finding{"sleep", FindingMissing, "did not report"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			findings, err := Examine(t.Context(), c.preset, Config{Target: serve(t, &fake{answers: c.server})})
			if !slices.ContainsFunc(findings, func(f Finding) bool {
				return f.What == c.want.What && f.Result == c.want.Result && strings.Contains(f.Text, c.want.Text)
			}) {
				t.Errorf("want %v among %v, error %v", c.want, findings, err)
			}
		})
	}
}

func TestRecognise_RustFrontendOfVLLM(t *testing.T) {
	f := &fake{
		answers: kept(vllmFake, map[string]reply{
			"GET /v1/models": ok(`{"object":"list","data":[{"id":"m","owned_by":"vllm-frontend-rs"}]}`),
		}),
	}
	if name, _, err := Recognise(t.Context(), Config{Target: serve(t, f)}); name != "vllm" {
		t.Errorf("got %q, %v", name, err)
	}
}

// SGLang responds alike while it starts and while it finishes its requests after SIGTERM.
func TestProbe_SGLangShutsDown(t *testing.T) {
	unavailable := map[string]reply{"GET /ready": not(503), "GET /health": not(503)}
	f := &fake{answers: kept(sglangFake, unavailable)}
	s := open(t, "sglang", Config{Target: serve(t, f)})
	if l := s.Probe(soon(t)); l.State != loading {
		t.Errorf("at the start: %+v", l)
	}
	f.change(sglangFake)
	s.Probe(soon(t))
	f.change(unavailable)
	for range 2 {
		l := s.Probe(soon(t))
		if l.State != pb.InstanceState_INSTANCE_STATE_DRAINING || modelText(l.Models) != "llama:v7" {
			t.Errorf("after it was ready: %+v", l)
		}
	}
}

// After SIGTERM, Triton closes new connections and stays healthy on open ones.
func TestProbe_TritonShutsDown(t *testing.T) {
	var stopping atomic.Bool
	server := httptest.NewUnstartedServer(&fake{answers: tritonFake, missing: not(404)})
	server.Config.ConnState = func(conn net.Conn, state http.ConnState) {
		if state == http.StateNew && stopping.Load() {
			_ = conn.Close()
		}
	}
	server.Start()
	defer server.Close()
	s := open(t, "triton", Config{Target: server.URL})
	if l := s.Probe(soon(t)); l.State != ready {
		t.Fatalf("before: %+v", l)
	}
	stopping.Store(true)
	if l := s.Probe(soon(t)); l.Reach != Silent {
		t.Errorf("after one closed connection: %+v", l)
	}
	if l := s.Probe(soon(t)); l.State != pb.InstanceState_INSTANCE_STATE_DRAINING {
		t.Errorf("after two: %+v", l)
	}
}

func TestProbe_SGLangPaused(t *testing.T) {
	const warm = pb.InstanceState_INSTANCE_STATE_WARM
	for usedTokens, want := range map[string]pb.InstanceState{"0": warm, "9000": ready} {
		synctest.Test(t, func(t *testing.T) {
			f := &fake{answers: kept(sglangFake, map[string]reply{
				"GET /ready":    not(503),
				"GET /health":   hangs,
				"GET /v1/loads": ok(`{"loads":[{"num_used_tokens":` + usedTokens + `}]}`),
			})}
			s := offline(t, "sglang", f)
			for range 2 {
				if l := s.Probe(soon(t)); l.State != want {
					t.Errorf("with %s tokens in use: %+v", usedTokens, l)
				}
			}
			f.change(sglangFake)
			if l := s.Probe(soon(t)); l.State != ready {
				t.Errorf("after it continues: %+v", l)
			}
		})
	}
}

func TestNudge_PausedSGLangDoesNotPass(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		working := kept(sglangFake, map[string]reply{"GET /health_generate": ok("")})
		f := &fake{answers: kept(working, map[string]reply{"GET /ready": not(503), "GET /health": hangs})}
		s := offline(t, "sglang", f)
		s.Probe(soon(t))
		if err := Nudge(soon(t), s); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("while it is paused: %v", err)
		}
		f.change(working)
		if err := Nudge(soon(t), s); err != nil {
			t.Errorf("after it continues: %v", err)
		}
	})
}
