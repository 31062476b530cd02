// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"errors"
	"flag"
	"io"
	"net"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestLatencyAndPace(t *testing.T) {
	t.Parallel()
	const late, rate, n = 50 * time.Millisecond, 100, 20
	e := start(t, Config{Dialect: "vllm", Fault: Fault{Latency: Duration(late), TokensPerSecond: rate}})
	begin := time.Now()
	want(t, http.MethodGet, e.URL()+"/health", nil, http.StatusOK, "")
	if took := time.Since(begin); took < late {
		t.Errorf("health took %v", took)
	}
	begin = time.Now()
	want(t, http.MethodPost, e.URL()+"/v1/chat/completions", chat("hello", n, false), http.StatusOK, "")
	// The first token comes with the prompt.
	took, least := time.Since(begin), late+(n-1)*time.Second/rate-maxLag
	if took < least {
		t.Errorf("%d tokens took %v, not %v", n, took, least)
	}
}

func TestControl(t *testing.T) {
	t.Parallel()
	e := start(t, Config{Dialect: "tgi"})
	url := e.ControlURL() + "/fault"
	want(t, http.MethodPost, url, object{"latency": "1ms", "digest": "x"}, http.StatusOK, `"latency":"1ms"`)
	want(t, http.MethodPost, url, object{"hang": "both"}, http.StatusBadRequest, "hang")
	want(t, http.MethodPost, url, object{"latency": 3}, http.StatusBadRequest, "1.5s")
	want(t, http.MethodGet, url, nil, http.StatusOK, `"digest":"x"`)
	want(t, http.MethodGet, e.URL()+"/info", nil, http.StatusOK, `"model_sha":"x"`)
	want(t, http.MethodPost, e.URL()+"/generate", object{"inputs": "hello"}, http.StatusOK, "")
	want(t, http.MethodGet, e.ControlURL()+"/requests", nil, http.StatusOK, `"finished":1`)
}

func TestConfig(t *testing.T) {
	for _, c := range []Config{
		{},
		{Dialect: "vllm", Options: []string{"metrics"}},
		{Dialect: "vllm", HTTP: "nowhere"},
		{Dialect: "vllm", Slots: -1},
		{Dialect: "vllm", Fault: Fault{Hang: "x"}},
		{Dialect: "vllm", Models: []string{""}},
	} {
		if err := New(c).Start(); err == nil {
			t.Errorf("%+v is taken", c)
		}
	}
	c, err := Parse(
		[]string{"-dialect", "sglang", "-options", "enable-metrics", "-models", "a,b", "-load-time", "3s"},
		io.Discard,
	)
	if err != nil || !slices.Equal(c.Models, []string{"a", "b"}) || c.Fault.LoadTime != Duration(3*time.Second) {
		t.Errorf("%+v, %v", c, err)
	}
	if _, err := Parse([]string{"-dialect", "x"}, io.Discard); err == nil {
		t.Error("dialect x is taken")
	}
	if _, err := Parse([]string{"serve"}, io.Discard); err == nil {
		t.Error("an argument is taken")
	}
}

// A fault that is not known changes nothing, and those that are known are found with -h.
func TestFaults_Known(t *testing.T) {
	var keys, known []string
	for _, f := range faults {
		known = append(known, f.key)
	}
	for i := range reflect.TypeFor[Fault]().NumField() {
		key, _, _ := strings.Cut(reflect.TypeFor[Fault]().Field(i).Tag.Get("json"), ",")
		keys = append(keys, key)
	}
	if !slices.Equal(keys, known) {
		t.Errorf("a fault has the keys %q, and people are told of %q", keys, known)
	}
	var help strings.Builder
	if _, err := Parse([]string{"-h"}, &help); !errors.Is(err, flag.ErrHelp) {
		t.Error(err)
	}
	for _, part := range append(keys, Dialects()...) {
		if !strings.Contains(help.String(), part) {
			t.Errorf("%q is not in\n%s", part, help.String())
		}
	}
	e := start(t, Config{Dialect: "vllm"})
	url := e.ControlURL() + "/fault"
	want(t, http.MethodPost, url, object{"saturated": true, "hangs": "engine"}, http.StatusBadRequest,
		`fault \"hangs\" is not known: use latency, `)
	want(t, http.MethodPost, url, []string{"hang"}, http.StatusBadRequest, "is not a JSON object")
	want(t, http.MethodGet, url, nil, http.StatusOK, `"saturated":false`)
}

func TestListen(t *testing.T) {
	t.Parallel()
	var given []net.Listener
	e := begin(t, Config{
		Dialect: "vllm",
		HTTP:    "model.invalid:8000",
		Fault:   Fault{Hang: HangEngine}, // it never loads, so it never serves its API
		Listen: func(string) (net.Listener, error) {
			lis, err := net.Listen("tcp", anyPort)
			given = append(given, lis)
			return lis, err
		},
	})
	want(t, http.MethodGet, e.ControlURL()+"/fault", nil, http.StatusOK, "engine")
	e.Kill()
	if len(given) != 2 {
		t.Fatalf("%d listeners, want those of the API and of the control port", len(given))
	}
	for _, lis := range given {
		if err := lis.Close(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("%v was left open", lis.Addr())
		}
	}
}
