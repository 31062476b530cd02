// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// TestMain lets several tests run at once, since they mostly wait.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", "16"); err != nil {
		panic(err)
	}
	goleak.VerifyTestMain(m)
}

// patience is how long a condition may take on a busy machine. No test passes by it.
const patience = 30 * time.Second

// eventually calls check until it returns nil.
func eventually(t *testing.T, check func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for err := check(); err != nil; err = check() {
		if pause(ctx, 2*time.Millisecond) != nil {
			t.Fatalf("not within %v: %v", patience, err)
		}
	}
}

// start runs an engine until the end of the test. Its API answers when start returns, and its
// model is in memory.
func start(t *testing.T, cfg Config) *Engine {
	t.Helper()
	e := begin(t, cfg)
	select {
	case <-e.Loaded():
	case <-e.Done():
		t.Fatal(e.Err())
	case <-time.After(patience):
		t.Fatal("it does not load")
	}
	if e.dialect.lazy {
		must(t, e.load(t.Context(), e.cfg.Models[0]))
	}
	return e
}

// begin runs an engine that may still load.
func begin(t *testing.T, cfg Config) *Engine {
	t.Helper()
	if cfg.Hurry == 0 {
		cfg.Hurry = 100
	}
	e := New(cfg)
	must(t, e.Start())
	t.Cleanup(e.Kill)
	return e
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (e *Engine) fault(t *testing.T, change func(f *Fault)) {
	t.Helper()
	f := e.Fault()
	change(&f)
	must(t, e.SetFault(f))
}

// web makes a new connection for each request.
var web = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// reply is an answer that was read as a whole.
type reply struct {
	status int
	body   string
	header http.Header
}

// call asks; body is sent as JSON unless nil. An answer that was cut is an error.
func call(ctx context.Context, method, url string, body any) (reply, error) {
	resp, err := open(ctx, method, url, body)
	if err != nil {
		return reply{}, err
	}
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	return reply{resp.StatusCode, string(text), resp.Header}, err
}

func open(ctx context.Context, method, url string, body any) (*http.Response, error) {
	var in io.Reader
	if body != nil {
		b, err := json.Marshal(body)
		if err != nil {
			return nil, err
		}
		in = bytes.NewReader(b)
	}
	req, err := http.NewRequestWithContext(ctx, method, url, in)
	if err != nil {
		return nil, err
	}
	req.Header.Set("X-HA-Epoch", "7")
	req.Header.Set("X-Request-Id", "r1")
	return web.Do(req)
}

// want asks and checks the status and a part of the body.
func want(t *testing.T, method, url string, body any, status int, part string) reply {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	r, err := call(ctx, method, url, body)
	if err != nil || r.status != status || !strings.Contains(r.body, part) {
		t.Fatalf("%s %s: %d %q, %v; want %d with %q", method, url, r.status, r.body, err, status, part)
	}
	return r
}

// silent checks that an answer does not come while something else is seen to go on.
func silent(t *testing.T, method, url string, body any) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if r, err := call(ctx, method, url, body); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("%s %s: %d %q, %v; want no answer", method, url, r.status, r.body, err)
	}
}

// metric is the sum of a metric's samples on a page.
func metric(t *testing.T, e *Engine, name string) float64 {
	t.Helper()
	page := want(t, http.MethodGet, e.MetricsURL(), nil, http.StatusOK, "# TYPE").body
	sum, found := 0.0, false
	for line := range strings.SplitSeq(page, "\n") {
		m := regexp.MustCompile(`^([^{ ]+)(\{[^}]*\})? (\S+)$`).FindStringSubmatch(line)
		if m == nil || m[1] != name {
			continue
		}
		v, err := strconv.ParseFloat(m[3], 64)
		must(t, err)
		sum, found = sum+v, true
	}
	if !found {
		t.Fatalf("there is no %s in\n%s", name, page)
	}
	return sum
}

// grows waits until a metric is above a value.
func grows(t *testing.T, e *Engine, name string, above float64) float64 {
	t.Helper()
	var v float64
	eventually(t, func() error {
		if v = metric(t, e, name); v <= above {
			return fmt.Errorf("%s is %v", name, v)
		}
		return nil
	})
	return v
}

// chat is a request of the OpenAI API at temperature 0.
func chat(text string, limit int, stream bool) object {
	return object{
		"messages":    []object{{"role": "user", "content": text}},
		"max_tokens":  limit,
		"temperature": 0,
		"stream":      stream,
	}
}

// expected is the answer to chat.
func expected(text string, limit int) string {
	return Text(DefaultModel, Chat([]Message{{"user", content(text)}}, false), limit)
}

// read reads the JSON of a stream of events or lines, and takes the text from each with get.
func read(t *testing.T, body io.Reader, get func(o object) any) (text string, n int, whole bool) {
	t.Helper()
	in := bufio.NewScanner(body)
	for in.Scan() {
		line := strings.TrimPrefix(strings.TrimPrefix(in.Text(), "data:"), " ")
		if line == "" {
			continue
		}
		if line == "[DONE]" {
			whole = true
			continue
		}
		var o object
		if err := json.Unmarshal([]byte(line), &o); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		if s, ok := get(o).(string); ok && s != "" {
			text += s
			n++
		}
	}
	return text, n, whole && in.Err() == nil
}

// dig goes down into JSON: names of objects, numbers of lists.
func dig(v any, path ...any) any {
	for _, p := range path {
		switch at := v.(type) {
		case object:
			v = at[fmt.Sprint(p)]
		case []any:
			i, _ := p.(int)
			if i >= len(at) {
				return nil
			}
			v = at[i]
		default:
			return nil
		}
	}
	return v
}

func deltas(o object) any { return dig(o, "choices", 0, "delta", "content") }
