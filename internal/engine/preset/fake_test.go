// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// reply is what a real server answers to one request.
type reply struct {
	status int
	body   string
	header map[string]string
	// hang: there is no answer as long as the client waits.
	hang bool
	// after what time it comes.
	after time.Duration
}

func ok(body string) reply          { return reply{status: 200, body: body} }
func not(status int) reply          { return reply{status: status} }
func says(n int, body string) reply { return reply{status: n, body: body} }

var hangs = reply{hang: true}

// fake answers requests ("GET /health?x=1", or without the query) as a real server does, and
// remembers them.
type fake struct {
	mu      sync.Mutex
	answers map[string]reply
	// missing is the answer to all others.
	missing reply
	asked   []string
	bodies  map[string]string
	// on is called before the answer to a request is looked up, with the lock held.
	on func(request string)
}

func (f *fake) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body) // a request that is cut off has no body
	f.mu.Lock()
	request := r.Method + " " + r.URL.RequestURI()
	f.asked = append(f.asked, request)
	if f.bodies == nil {
		f.bodies = make(map[string]string)
	}
	f.bodies[request] = string(body)
	if f.on != nil {
		f.on(request)
	}
	a, found := f.answers[request]
	if !found {
		a, found = f.answers[r.Method+" "+r.URL.Path]
	}
	if !found {
		a = f.missing
	}
	f.mu.Unlock()
	if a.hang {
		<-r.Context().Done()
		return
	}
	if a.after > 0 {
		select {
		case <-time.After(a.after):
		case <-r.Context().Done():
		}
	}
	for k, v := range a.header {
		w.Header().Set(k, v)
	}
	if w.Header().Get("Content-Type") == "" && strings.HasPrefix(a.body, "{") {
		w.Header().Set("Content-Type", "application/json")
	}
	w.WriteHeader(a.status)
	_, _ = io.WriteString(w, a.body) // the client may have gone
}

func (f *fake) got(request string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Contains(f.asked, request)
}

func (f *fake) body(request string) string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.bodies[request]
}

// fastAPI is what servers built on it answer to an unknown path.
var fastAPI = says(404, `{"detail":"Not Found"}`)

// serve starts a fake and returns its URL.
func serve(t *testing.T, f *fake) string {
	t.Helper()
	if f.missing.status == 0 && !f.missing.hang {
		f.missing = fastAPI
	}
	s := httptest.NewUnstartedServer(f)
	// net/http misses the end of a connection on which more bytes have come, as from a gRPC client.
	// A handler that hangs would then block Close.
	s.Config.BaseContext = func(net.Listener) context.Context { return t.Context() }
	s.Start()
	t.Cleanup(s.Close)
	return s.URL
}

// open opens a preset until the end of the test.
func open(t *testing.T, name string, cfg Config) Server {
	t.Helper()
	s, err := Open(name, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := errors.Join(s.Close(), s.Close()); err != nil {
			t.Errorf("close twice: %v", err)
		}
	})
	return s
}

// soon is a context for a call that is to end by itself.
func soon(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	t.Cleanup(cancel)
	return ctx
}

// briefly is a context for a call that is to end with it.
func briefly(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	t.Cleanup(cancel)
	return ctx
}

// closedPort refuses connections. The kernel never gives it to another test's listener.
const closedPort = "127.0.0.1:1"

// modelText is a model as name:version@digest, for comparisons.
func modelText(models []*pb.ModelRef) string {
	var texts []string
	for _, m := range models {
		text := m.GetName()
		if m.GetVersion() != "" {
			text += ":" + m.GetVersion()
		}
		if m.GetDigest() != "" {
			text += "@" + m.GetDigest()
		}
		texts = append(texts, text)
	}
	return strings.Join(texts, " ")
}
