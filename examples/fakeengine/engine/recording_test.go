// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/hastate/hastate/internal/testutil/recording"
	"github.com/hastate/hastate/internal/testutil/wait"
)

// imitatedFaults has a function for each recorded fault, or nil if the engine does not imitate it.
var imitatedFaults = map[string]func(t *testing.T, e *Engine){
	recording.Undisturbed: func(*testing.T, *Engine) {},
	"abort": func(t *testing.T, e *Engine) {
		t.Helper()
		path := map[string]string{"vllm": "/abort_requests", "sglang": "/abort_request"}[e.cfg.Dialect]
		want(t, http.MethodPost, e.URL()+path, object{"abort_all": true}, http.StatusOK, "")
	},
	"sleep": func(t *testing.T, e *Engine) {
		t.Helper()
		want(t, http.MethodPost, e.URL()+"/sleep?level=1", nil, http.StatusOK, "")
	},
	"sigterm": func(t *testing.T, e *Engine) {
		t.Helper()
		go func() { _ = e.Stop(t.Context()) }() // it returns when the requests have ended
		must(t, e.core.until(t.Context(), func() bool { return e.core.closing }))
	},
	"killed": func(_ *testing.T, e *Engine) { e.Kill() },
	"engine-killed": func(t *testing.T, e *Engine) { // SGLang exits with its scheduler
		t.Helper()
		e.fault(t, func(f *Fault) { f.Dead, f.Crash = e.cfg.Dialect == "vllm", e.cfg.Dialect == "sglang" })
	},
	"hung": func(t *testing.T, e *Engine) {
		t.Helper()
		e.fault(t, func(f *Fault) { f.Hang = HangEngine })
	},
	"pause": nil, "retract": nil, "engine-sigterm": nil,
}

// TestRecordings holds the vLLM and SGLang dialects to the recordings of the real servers. In each
// fault, responses must end as the real ones did, and status requests must get the same status. The
// engine may omit fields, metrics and labels, but not invent any.
func TestRecordings(t *testing.T) {
	for _, name := range []string{"vllm", "sglang"} {
		for fault, scene := range recording.Load(t, name).Scenes {
			inject, known := imitatedFaults[fault]
			if !known {
				t.Errorf("imitatedFaults has no entry for the recorded fault %s", fault)
			}
			if inject != nil {
				t.Run(name+"/"+fault, func(t *testing.T) {
					t.Parallel()
					compareScene(
						t,
						start(t, Config{Dialect: name, Options: Options(name), Hurry: 4}),
						fault,
						scene,
						inject,
					)
				})
			}
		}
	}
}

func compareScene(t *testing.T, e *Engine, fault string, scene recording.Scene, inject func(*testing.T, *Engine)) {
	t.Helper()
	names := []string{
		"chat: in text", "chat: text, not streamed", "completions: in text", "completions: text, not streamed",
	}
	e.fault(t, func(f *Fault) { f.TokensPerSecond = 20 })
	var clients sync.WaitGroup
	defer clients.Wait()
	defer e.Kill()
	for _, name := range names {
		clients.Go(func() {
			recorded := scene.Requests[name]
			var body object
			if err := json.Unmarshal([]byte(recorded.Request), &body); err != nil {
				t.Error(err)
				return
			}
			body["model"], body["max_tokens"] = DefaultModel, 2000 // so that it runs until the fault
			got := exchange(context.WithoutCancel(t.Context()), http.MethodPost, e.URL()+recorded.Path, body)
			got.Body = strings.Replace(got.Body, `"finish_reason":"length"`, `"finish_reason":"stop"`, 1)
			if ending(got) != ending(recorded) {
				t.Errorf("%s ends in %s, but the real server's in %s", name, ending(got), ending(recorded))
			}
			compareNames(t, name, got, recorded)
		})
	}
	wait.Until(t, patience, func() error {
		if running := e.core.tally(); running.Running < len(names) || running.Generated < 2*running.Prefills {
			return fmt.Errorf("the engine has %+v", running)
		}
		return nil
	})
	compareStatus(t, e, "before", scene.Before)
	inject(t, e)
	e.core.locked(func() { e.core.fault.TokensPerSecond = 0 })
	if fault != "hung" {
		clients.Wait()
	}
	// After a fatal fault, the recording shows only that the real server had exited.
	if scene.After["/v1/models"].Status != 0 && fault != "sigterm" {
		compareStatus(t, e, "after", scene.After)
	}
}

func compareStatus(t *testing.T, e *Engine, when string, status map[string]recording.Exchange) {
	t.Helper()
	for path, recorded := range status {
		if path == "/is_paused" {
			continue
		}
		if recorded.Status == 0 {
			silent(t, http.MethodGet, e.URL()+path, nil)
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		got := exchange(ctx, http.MethodGet, e.URL()+path, nil)
		cancel()
		if got.Status != recorded.Status || path == "/is_sleeping" && strings.TrimSpace(got.Body) != recorded.Body {
			t.Errorf("%s the fault, %s is %d %.99q, but the real server's %d %.99q",
				when, path, got.Status, got.Body, recorded.Status, recorded.Body)
		}
		if when == "after" { // before any request has ended, the real servers lack some metrics
			compareNames(t, path, got, recorded)
		}
	}
}

func exchange(ctx context.Context, method, url string, body any) recording.Exchange {
	res, err := open(ctx, method, url, body)
	if err != nil {
		return recording.Exchange{Broken: true}
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	return recording.Exchange{
		Status:      res.StatusCode,
		ContentType: res.Header.Get("Content-Type"),
		Body:        string(text),
		Broken:      err != nil,
	}
}

var endingMarks = regexp.MustCompile(`"finish_reason":"\w+"|"error"|"choices":\[\]|\[DONE\]`)

func ending(e recording.Exchange) string {
	media, _, _ := strings.Cut(e.ContentType, ";")
	return fmt.Sprintf("%d %s %s, broken: %t", e.Status, media, endingMarks.FindAllString(e.Body, -1), e.Broken)
}

func compareNames(t *testing.T, what string, got, recorded recording.Exchange) {
	t.Helper()
	known := namesIn(recorded.Body)
	invented := slices.DeleteFunc(namesIn(got.Body), func(name string) bool { return slices.Contains(known, name) })
	if len(invented) > 0 {
		t.Errorf("%s: the real server has no %q", what, invented)
	}
}

var metricLabel = regexp.MustCompile(`[{,](\w+)=`)

// namesIn returns the paths of the JSON fields in a body, or the types and labels of its metrics.
func namesIn(body string) (names []string) {
	var walk func(path string, value any)
	walk = func(path string, value any) {
		names = append(names, path)
		switch value := value.(type) {
		case object:
			for key, field := range value {
				walk(path+"."+key, field)
			}
		case []any:
			for _, element := range value {
				walk(path+"[]", element)
			}
		}
	}
	for line := range strings.Lines(body) {
		var value object
		if json.Unmarshal([]byte(strings.TrimPrefix(line, "data:")), &value) == nil {
			walk("", value)
		} else if strings.HasPrefix(line, "# TYPE") {
			names = append(names, strings.TrimSpace(line))
		} else if metric, _, ok := strings.Cut(line, "{"); ok && line[0] != '#' {
			for _, label := range metricLabel.FindAllStringSubmatch(line, -1) {
				names = append(names, metric+"{"+label[1]+"}")
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
