// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// over lets offline open this preset.
func (s *triton) over(p pipes) { s.client.over(p) }

func TestProbe_AuxiliaryEndpointFails(t *testing.T) {
	for _, c := range []struct {
		preset, endpoint string
		answers          map[string]reply
	}{
		{"triton", "POST /v2/repository/index", tritonFake},
		{"sglang", "GET /model_info", sglangFake},
		{"tgi", "GET /info", tgiFake},
		{"rayserve", "GET /-/routes", rayFake},
	} {
		for name, failure := range map[string]reply{"restricted": restricted, "error": not(500), "slow": hangs} {
			t.Run(c.preset+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					l := offline(t, c.preset, &fake{
						answers: kept(c.answers, map[string]reply{c.endpoint: failure}),
					}).Probe(soon(t))
					if l.State != ready || !strings.Contains(l.Warning, "cannot list its models") {
						t.Errorf("got %+v", l)
					}
				})
			})
		}
	}
}

// The holder takes a primary that is LOADING without a model for one that was restarted.
func TestProbe_Scaling(t *testing.T) {
	for _, name := range []string{"vllm", "openai"} {
		f := &fake{answers: vllmFake}
		s := open(t, name, Config{Target: serve(t, f)})
		s.Probe(soon(t))
		f.change(map[string]reply{"GET /health": vllmScaling, "GET /v1/models": vllmScaling})
		if l := s.Probe(soon(t)); l.State != loading || modelText(l.Models) != "llama" {
			t.Errorf("%s: got %+v", name, l)
		}
	}
}

// pollFor probes a server twice a second, on the fake clock of a synctest bubble.
func pollFor(t *testing.T, s Server, d time.Duration) {
	t.Helper()
	tick := time.NewTicker(time.Second / 2)
	defer tick.Stop()
	for end := time.Now().Add(d); time.Now().Before(end); <-tick.C {
		if l := s.Probe(soon(t)); l.State != ready {
			t.Fatalf("got %+v", l)
		}
	}
}

func TestProbe_CostlyRequestsAreRare(t *testing.T) {
	const index = "POST /v2/repository/index"
	triton := kept(tritonFake, map[string]reply{"GET /v2/models/resnet/ready": ok("")})
	for _, c := range []struct {
		name, preset, request string
		answers               map[string]reply
	}{
		{"index", "triton", index, triton},
		{"failing index", "triton", index, kept(triton, map[string]reply{index: not(500)})},
		{"no /ready", "sglang", "GET /health", kept(sglangFake, map[string]reply{"GET /ready": fastAPI})},
		{
			"marked unhealthy",
			"sglang",
			"GET /health",
			kept(sglangFake, map[string]reply{"GET /ready": not(503), "GET /health": hangs}),
		},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fake{answers: c.answers}
				pollFor(t, offline(t, c.preset, f), 50*time.Second)
				if n := f.count(c.request); n != 2 {
					t.Errorf("%d times %s in 50 s, want 2", n, c.request)
				}
			})
		})
	}
}

// Triton stays ready when its last model is unloaded, so the cached index must not be trusted
// blindly.
func TestProbe_CachedIndexNoticesUnload(t *testing.T) {
	f := &fake{answers: kept(tritonFake, map[string]reply{"GET /v2/models/resnet/ready": ok("")})}
	s := open(t, "triton", Config{Target: serve(t, f)})
	s.Probe(soon(t))
	f.change(map[string]reply{"GET /v2/models/resnet/ready": not(400), "POST /v2/repository/index": ok(`[]`)})
	if l := s.Probe(soon(t)); l.State != live {
		t.Errorf("got %+v", l)
	}
}
