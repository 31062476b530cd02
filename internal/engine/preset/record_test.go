// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// One answer stands for "not yet" and for trouble: what the server has shown before tells them
// apart.
func TestProbeAfterReady(t *testing.T) {
	oip := map[string]reply{"GET /v2/health/live": ok(""), "GET /v2/health/ready": ok("")}
	for _, c := range []struct {
		name, preset string
		well, ill    map[string]reply
		first, then  pb.InstanceState // 0: silent
		models       string
	}{
		{"503", "openai", vllmFake, map[string]reply{"GET /v1/models": not(503)}, loading, failed, ""},
		{"asked too often", "openai", vllmFake, map[string]reply{"GET /v1/models": not(429)}, 0, ready, "llama"},
		{"another key", "openai", vllmFake, map[string]reply{"GET /v1/models": not(401)}, 0, ready, "llama"},
		{"not ready", "oip", oip, map[string]reply{"GET /v2/health/ready": not(503)}, loading, failed, ""},
		{"not live", "oip", oip, map[string]reply{"GET /v2/health/live": not(400)}, loading, failed, ""},
		{"its list says that it loads", "triton", tritonFake, map[string]reply{
			"GET /v2/health/ready":      not(400),
			"POST /v2/repository/index": ok(`[{"name":"resnet","version":"1","state":"LOADING"}]`),
		}, loading, loading, ""},
		{"another model failed", "triton", tritonFake, map[string]reply{
			"GET /v2/health/ready":      not(400),
			"POST /v2/repository/index": ok(`[{"name":"resnet","version":"2","state":"READY"},{"name":"new","version":"1","state":"UNAVAILABLE","reason":"no such file"}]`),
		}, failed, ready, "resnet:2"},
		{"its only model failed", "triton", tritonFake, map[string]reply{
			"GET /v2/health/ready": not(400),
			"POST /v2/repository/index": ok(
				`[{"name":"resnet","version":"2","state":"UNAVAILABLE","reason":"CUDA error"}]`,
			),
		}, failed, failed, ""},
		{
			"its workers have died",
			"torchserve",
			torchFake,
			map[string]reply{"GET /ping": says(500, `{"status": "Unhealthy"}`)},
			live,
			failed,
			"",
		},
		{"503", "rayserve", rayFake, map[string]reply{"GET /-/healthz": not(503)}, loading, failed, ""},
	} {
		t.Run(c.preset+"/"+c.name, func(t *testing.T) {
			f := &fake{}
			s := open(t, c.preset, Config{Target: serve(t, f)})
			probe := func(when string, answers map[string]reply, want pb.InstanceState) Probe {
				t.Helper()
				f.mu.Lock()
				f.answers = answers
				f.mu.Unlock()
				l := s.Probe(soon(t))
				if l.State != want || (l.Reach == Answered) != (want != 0) {
					t.Errorf("%s: got %+v, want %v", when, l, want)
				}
				return l
			}
			ill := kept(c.well, c.ill)
			probe("at first", ill, c.first)
			probe("well", c.well, ready)
			if l := probe("after that", ill, c.then); modelText(l.Models) != c.models {
				t.Errorf("its models are %q, want %q", modelText(l.Models), c.models)
			}
			s.(interface{ settle(l Probe) Probe }).settle(Probe{Reach: Refused})
			probe("of a new process", ill, c.first)
		})
	}
}
