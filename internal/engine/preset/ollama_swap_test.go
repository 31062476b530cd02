// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/tidwall/gjson"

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

			l := s.Probe(soon(t))
			if l.State != pb.InstanceState_INSTANCE_STATE_READY || len(l.Models) > 0 {
				t.Errorf("got %+v, want READY without a model", l)
			}
			if !strings.Contains(l.Warning, c.warning) || (l.Warning == "") != (c.warning == "") {
				t.Errorf("the warning is %q, want %q", l.Warning, c.warning)
			}
			var names []string
			models, _ := s.InMemory()
			for _, model := range models {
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

func TestOllama_SwappingFindsVariants(t *testing.T) {
	modelfile := func(blob string) string { return "FROM /blobs/sha256-" + strings.Repeat(blob, 64) }
	shown := map[string][2]string{
		"base":  {modelfile("a"), "num_ctx 512"},
		"terse": {modelfile("a") + "\nSYSTEM Be brief.", "temperature 0\nnum_ctx 512"},
		"long":  {modelfile("a"), "num_ctx 8192"},
		"tuned": {modelfile("a") + "\nADAPTER /blobs/sha256-" + strings.Repeat("c", 64), "num_ctx 512"},
		"other": {modelfile("b"), "num_ctx 512"},
	}
	var tags []string
	for name := range shown {
		tags = append(tags, fmt.Sprintf(`{"name":"%s:latest","digest":%[1]q}`, name))
	}
	f := &fake{answers: map[string]reply{
		"GET /api/ps":   ok(`{"models":[{"name":"base:latest","digest":"base"}]}`),
		"GET /api/tags": ok(`{"models":[` + strings.Join(tags, ",") + `]}`),
	}}
	f.on = func(request string) {
		model := shown[untagged(gjson.Get(f.bodies[request], "model").Str)]
		f.answers["POST /api/show"] = ok(fmt.Sprintf(`{"modelfile":%q,"parameters":%q}`, model[0], model[1]))
	}
	s := open(t, "ollama", Config{Target: serve(t, f), Model: "*"}).(*swappingOllama)
	for range shown {
		s.Probe(soon(t))
	}
	if _, memory := s.InMemory(); !maps.Equal(memory.Variants, map[string]string{"terse": "base"}) {
		t.Errorf("the variants are %v", memory.Variants)
	}
}

func TestOllama_SwappingNoticesTheCPU(t *testing.T) {
	f := &fake{answers: map[string]reply{}}
	s := open(t, "ollama", Config{Target: serve(t, f), Model: "*"}).(*swappingOllama)
	const onCPU = `{"name":"a:latest","digest":"a","size":9}`
	for _, step := range [][2]string{
		{onCPU, ""},
		{`{"name":"a:latest","digest":"a","size":9,"size_vram":9}`, ""},
		{onCPU + `,{"name":"b:latest","digest":"b","size":9,"size_vram":9}`, ""},
		{onCPU, "a"},
		{"", ""},
	} {
		f.mu.Lock()
		f.answers["GET /api/ps"] = ok(`{"models":[` + step[0] + `]}`)
		f.mu.Unlock()
		warning := s.Probe(soon(t)).Warning
		if model, _, _ := strings.Cut(warning, " was on a GPU"); model != step[1] {
			t.Errorf("with %s, the warning is %q", step[0], warning)
		}
	}
}

func TestOllama_SwappingSamplesOnlyWhatIsInMemory(t *testing.T) {
	f := &fake{answers: map[string]reply{
		"GET /api/ps":        ok(`{"models":[{"name":"a:latest"},{"name":"b:latest"}]}`),
		"POST /api/generate": ok(`{"response":"!!!!!!!!"}`),
	}}
	s := open(t, "ollama", Config{Target: serve(t, f), Model: "*"}).(*swappingOllama)
	if _, err := s.Sample(soon(t), "c"); err == nil || f.got("POST /api/generate") {
		t.Errorf("it has asked for a model that is not in memory: %v", err)
	}
	sample, err := s.Sample(soon(t), "b")
	if asked := f.body(
		"POST /api/generate",
	); err != nil || sample.Defect() == "" ||
		!strings.Contains(asked, "b:latest") {
		t.Errorf("got %+v and %v for %s", sample, err, asked)
	}
}
