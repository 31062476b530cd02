// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestOllama_Swapping(t *testing.T) {
	for name, c := range map[string]struct {
		ps, tags string
		// canary is the model that a canary asks for.
		inMemory, canary, warning string
	}{
		"nothing pulled": {ps: `[]`, tags: `[]`, warning: "ollama pull MODEL"},
		"nothing loaded": {ps: `[]`, tags: `[{"name":"a:latest"}]`},
		"one loaded":     {ps: `[{"name":"b:8b"}]`, inMemory: "b", canary: `"model":"b:8b"`},
	} {
		t.Run(name, func(t *testing.T) {
			f := &fake{answers: map[string]reply{
				"GET /api/ps":        ok(`{"models":` + c.ps + `}`),
				"GET /api/tags":      ok(`{"models":` + c.tags + `}`),
				"POST /api/generate": ok(`{"done":true}`),
			}}
			s := open(t, "ollama", Config{Target: serve(t, f), Model: "*"}).(*swappingOllama)

			l := s.Look(soon(t))
			if l.State != pb.InstanceState_INSTANCE_STATE_READY || len(l.Models) > 0 {
				t.Errorf("got %+v, want READY without a model", l)
			}
			if !strings.Contains(l.Warning, c.warning) || (l.Warning == "") != (c.warning == "") {
				t.Errorf("the warning is %q, want %q", l.Warning, c.warning)
			}
			var names []string
			for _, model := range s.InMemory() {
				names = append(names, model.GetName())
			}
			if got := strings.Join(names, " "); got != c.inMemory {
				t.Errorf("%q is in memory, want %q", got, c.inMemory)
			}

			if support, err := checkResume(soon(t), "ollama", s, l); support != nil || err != nil {
				t.Errorf("the check of continuations gave %v, %v", support, err)
			}
			if err := s.Canary(soon(t)); err != nil {
				t.Error(err)
			}
			asked := f.body("POST /api/generate")
			if !strings.Contains(asked, c.canary) || (asked == "") != (c.canary == "") {
				t.Errorf("the canary is %q, want %q", asked, c.canary)
			}
		})
	}
}
