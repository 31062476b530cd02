// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"bytes"
	"io"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// What is told of a health URL names its path, and its status once.
func TestHTTP_Reason(t *testing.T) {
	s := httptest.NewServer(http.NotFoundHandler())
	defer s.Close()
	for target, asked := range map[string]string{s.URL: "GET /", s.URL + "/healthz?key=no": "GET /healthz"} {
		probe := open(t, "http", Config{Target: target}).Probe(soon(t))
		if want := asked + ": 404 page not found"; probe.Reason != want {
			t.Errorf("%s: %q, want %q", target, probe.Reason, want)
		}
		if want := "no health route (" + asked + ": 404), so any response counts as ready"; probe.Warning != want {
			t.Errorf("%s: %q, want %q", target, probe.Warning, want)
		}
	}
}

func TestHTTP_States(t *testing.T) {
	var status atomic.Int64
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(int(status.Load()))
	}))
	defer s.Close()
	server := open(t, "http", Config{Target: s.URL + "/health"})

	for _, step := range []struct {
		status int64
		state  pb.InstanceState
		warns  bool
	}{
		{503, pb.InstanceState_INSTANCE_STATE_LOADING, false},
		{200, ready, false},
		{429, ready, false},
		{307, ready, true},
		{401, ready, true},
		{404, ready, true},
		{501, ready, true},
		{500, pb.InstanceState_INSTANCE_STATE_FAILED, false},
		{503, pb.InstanceState_INSTANCE_STATE_FAILED, false},
	} {
		status.Store(step.status)
		if probe := server.Probe(soon(t)); probe.State != step.state || (probe.Warning != "") != step.warns {
			t.Errorf("got %+v, want %+v", probe, step)
		}
	}
}

func TestHTTP_OwnCanary(t *testing.T) {
	requests := make(chan string, 1)
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		request := r.Method + " " + r.URL.RequestURI() + " "
		if file, _, err := r.FormFile("file"); err == nil {
			wav, _ := io.ReadAll(file)
			request += string(wav[:4]) + " for " + r.FormValue("model")
		} else {
			body, _ := io.ReadAll(r.Body)
			request += r.Header.Get("Content-Type") + " " + string(body) + r.PostForm.Encode()
		}
		requests <- request
		_, _ = w.Write(bytes.Repeat([]byte("image"), maxAnswer))
	}))
	defer s.Close()

	for _, test := range []struct{ path, body, want string }{
		{"/predict", `{"input": 1}`, `POST /predict application/json {"input": 1}`},
		{"/predict", "text=a", "POST /predict application/x-www-form-urlencoded text=a"},
		{"/speak?text=a", "", "GET /speak?text=a  "},
		{"/v1/audio/transcriptions", "model=tiny", "POST /v1/audio/transcriptions RIFF for tiny"},
		{"/inference", "", "POST /inference RIFF for "},
		{"/inference", "[1]", "POST /inference application/json [1]"},
	} {
		server := open(t, "http", Config{Target: s.URL + "/health", CanaryPath: test.path, CanaryBody: test.body})
		if err := server.Canary(soon(t)); err != nil {
			t.Fatalf("%s: %v", test.path, err)
		}
		if got := <-requests; got != test.want {
			t.Errorf("got %q, want %q", got, test.want)
		}
	}
}
