// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hastate/hastate/node"
)

func TestOpenTraces(t *testing.T) {
	got := make(chan []byte, 1)
	collector := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if err != nil || r.URL.Path != "/v1/traces" {
			t.Errorf("%s: %v", r.URL, err)
		}
		got <- body
	}))
	defer collector.Close()
	t.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", collector.URL)
	t.Setenv("OTEL_RESOURCE_ATTRIBUTES", "deployment.environment.name=lab")
	cfg := node.Config{NodeID: "n17", Logger: slog.New(slog.DiscardHandler)}
	if none, err := openTraces(t.Context(), &cfg); none != nil || err != nil || cfg.Gate.Tracer != nil {
		t.Errorf("without a gate there are traces: %v, %v", none, err)
	}
	cfg.Gate.Listen = "127.0.0.1:0"
	traces, err := openTraces(t.Context(), &cfg)
	if err != nil {
		t.Fatal(err)
	}
	_, span := cfg.Gate.Tracer.Start(t.Context(), "a request")
	span.End()
	traces.close()
	sent := <-got
	for _, want := range []string{"a request", "hanode", "n17", "lab"} { // protobuf leaves texts as they are
		if !bytes.Contains(sent, []byte(want)) {
			t.Errorf("the collector was not told %q", want)
		}
	}
}

func TestOpenTraces_Variables(t *testing.T) {
	for _, test := range []struct {
		variables, want string
		on              bool
	}{
		{"", "", false},
		{"OTEL_TRACES_EXPORTER=otlp", "", true},
		{"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http://127.0.0.1:1 OTEL_EXPORTER_OTLP_PROTOCOL=grpc", "", true},
		{"OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:1 OTEL_TRACES_EXPORTER=none", "", false},
		{"OTEL_EXPORTER_OTLP_ENDPOINT=http://127.0.0.1:1 OTEL_SDK_DISABLED=true", "", false},
		{"OTEL_TRACES_EXPORTER=zipkin", "use otlp, or none", false},
		{"OTEL_TRACES_EXPORTER=otlp OTEL_EXPORTER_OTLP_PROTOCOL=http/json", "use http/protobuf or grpc", false},
	} {
		t.Run(test.variables, func(t *testing.T) {
			for v := range strings.FieldsSeq(test.variables) {
				name, value, _ := strings.Cut(v, "=")
				t.Setenv(name, value)
			}
			cfg := node.Config{NodeID: "n1", Logger: slog.New(slog.DiscardHandler)}
			cfg.Gate.Listen = "127.0.0.1:0"
			traces, err := openTraces(t.Context(), &cfg)
			defer traces.close()
			if (traces != nil) != test.on || (cfg.Gate.Tracer != nil) != test.on {
				t.Errorf("traces are on: %t", traces != nil)
			}
			if (err != nil) != (test.want != "") || err != nil && !strings.Contains(err.Error(), test.want) {
				t.Errorf("the error is %v, not %q", err, test.want)
			}
		})
	}
}
