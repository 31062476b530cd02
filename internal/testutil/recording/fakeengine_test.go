// SPDX-License-Identifier: Apache-2.0

package recording_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/goleak"

	"github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/memnet"
	"github.com/hastate/hastate/internal/testutil/recording"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func TestMain(m *testing.M) {
	memnet.Install()
	goleak.VerifyTestMain(m)
}

// statusTimeout is how long a status request waits for its response, in fake time.
const statusTimeout = 5 * time.Second

type object = map[string]any

// fake is a fake engine and its dialect.
type fake struct {
	*engine.Engine
	dialect string
}

func (e fake) change(t *testing.T, change func(*engine.Fault)) {
	t.Helper()
	f := e.Fault()
	change(&f)
	if err := e.SetFault(f); err != nil {
		t.Fatal(err)
	}
}

func (e fake) post(t *testing.T, path, body string) {
	t.Helper()
	if got := exchange(t.Context(), http.MethodPost, e.URL()+path, body); got.Status != http.StatusOK {
		t.Fatalf("POST %s: %+v", path, got)
	}
}

// imitatedFaults has a function for each recorded fault, or nil if the engine does not imitate it.
var imitatedFaults = map[string]func(t *testing.T, e fake){
	recording.Undisturbed: func(*testing.T, fake) {},
	"abort": func(t *testing.T, e fake) {
		t.Helper()
		path := map[string]string{"vllm": "/abort_requests", "sglang": "/abort_request"}[e.dialect]
		e.post(t, path, `{"abort_all":true}`)
	},
	"sleep": func(t *testing.T, e fake) {
		t.Helper()
		e.post(t, "/sleep?level=1", "")
	},
	"sigterm": func(t *testing.T, e fake) {
		t.Helper()
		go func() { _ = e.Stop(t.Context()) }() // it returns when the requests have ended
		synctest.Wait()
	},
	"killed": func(_ *testing.T, e fake) { e.Kill() },
	"engine-killed": func(t *testing.T, e fake) {
		t.Helper()
		e.change(t, func(f *engine.Fault) {
			f.Dead = e.dialect == "vllm"
			f.Crash = e.dialect == "sglang" // it exits with its scheduler
		})
	},
	"hung": func(t *testing.T, e fake) {
		t.Helper()
		e.change(t, func(f *engine.Fault) { f.Hang = engine.HangEngine })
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
					synctest.Test(t, func(t *testing.T) { compareScene(t, start(t, name), fault, scene) })
				})
			}
		}
	}
}

// start returns an engine whose model is loaded, and which generates 20 tokens per second.
func start(t *testing.T, dialect string) fake {
	t.Helper()
	e := engine.New(engine.Config{
		Dialect: dialect,
		Options: engine.Options(dialect),
		Listen:  sockets.Listen,
		Fault:   engine.Fault{TokensPerSecond: 20},
	})
	if err := e.Start(); err != nil {
		t.Fatal(err)
	}
	<-e.Loaded()
	return fake{e, dialect}
}

func compareScene(t *testing.T, e fake, fault string, scene recording.Scene) {
	t.Helper()
	names := []string{
		"chat: in text", "chat: text, not streamed", "completions: in text", "completions: text, not streamed",
	}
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
			body["model"] = engine.DefaultModel
			body["max_tokens"] = 200         // ten seconds, so that it runs until the fault
			request, _ := json.Marshal(body) // it came from JSON
			got := exchange(context.WithoutCancel(t.Context()), http.MethodPost, e.URL()+recorded.Path, string(request))
			got.Body = strings.Replace(got.Body, `"finish_reason":"length"`, `"finish_reason":"stop"`, 1)
			if ending(got) != ending(recorded) {
				t.Errorf("%s ends in %s, but the real server's in %s", name, ending(got), ending(recorded))
			}
			compareNames(t, name, got, recorded)
		})
	}
	wait.Elapse(time.Second)
	compareStatus(t, e, "before", scene.Before)
	if running := e.Requests().Running; running != len(names) {
		t.Errorf("%d requests run at the fault, want %d", running, len(names))
	}
	imitatedFaults[fault](t, e)
	e.change(t, func(f *engine.Fault) { f.TokensPerSecond = 0 })
	if fault != "hung" {
		clients.Wait()
	}
	// After a fatal fault, the recording shows only that the real server had exited.
	if scene.After["/v1/models"].Status != 0 && fault != "sigterm" {
		compareStatus(t, e, "after", scene.After)
	}
}

func compareStatus(t *testing.T, e fake, when string, status map[string]recording.Exchange) {
	t.Helper()
	for path, recorded := range status {
		if path == "/is_paused" {
			continue
		}
		ctx, cancel := context.WithTimeout(t.Context(), statusTimeout)
		got := exchange(ctx, http.MethodGet, e.URL()+path, "")
		if recorded.Status == 0 && ctx.Err() == nil {
			t.Errorf("%s the fault, %s ended, but the real server was silent", when, path)
		}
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

// web makes a new connection for each request.
var web = &http.Transport{
	DisableKeepAlives: true,
	DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		return sockets.Dial(ctx, &net.Dialer{}, address)
	},
}

func exchange(ctx context.Context, method, url, body string) recording.Exchange {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		panic(err)
	}
	res, err := web.RoundTrip(req)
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
