// SPDX-License-Identifier: Apache-2.0

package adapter_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
)

func TestConfig_Validate(t *testing.T) {
	for _, tc := range []struct {
		name string
		cfg  adapter.Config
		want string // part of the error; empty: none
	}{
		{"grpc", adapter.Config{Kind: "grpc", Target: "127.0.0.1:9001"}, ""},
		{"grpc localhost", adapter.Config{Kind: "grpc", Target: "localhost:9001"}, ""},
		{"http", adapter.Config{Kind: "http", Target: "http://127.0.0.1:8000/health", Hooks: demoted}, ""},
		{
			"https without port",
			adapter.Config{Kind: "http", Target: "https://models.example/health", Hooks: demoted},
			"",
		},
		{"tcp elsewhere", adapter.Config{Kind: "tcp", Target: "10.0.0.1:80", Hooks: demoted}, ""},
		{"no kind", adapter.Config{Target: "127.0.0.1:1"}, `unknown kind "": use grpc, http or tcp`},
		{
			"no such preset",
			adapter.Config{Kind: "vlllm", Target: "http://127.0.0.1:1"},
			`unknown kind "vlllm": use grpc, http or tcp, or a preset: vllm, `,
		},
		{"preset without a target", adapter.Config{Kind: "vllm"}, "needs a target"},
		{
			"preset with an address",
			adapter.Config{Kind: "vllm", Target: "127.0.0.1:8000"},
			`target "127.0.0.1:8000" is not a URL like http://127.0.0.1:8000`,
		},
		{
			"preset with an address for its metrics",
			adapter.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Metrics: "127.0.0.1:2"},
			`metrics "127.0.0.1:2" is not a URL`,
		},
		{
			"preset without the file of its authority",
			adapter.Config{Kind: "vllm", Target: "http://127.0.0.1:1", CAFile: "/no/such/file"},
			"read the model server's CA file",
		},
		{
			"preset that nothing can silence",
			adapter.Config{Kind: "openai", Target: "http://127.0.0.1:1"},
			"start it under this node ('hanode run -- CMD'), which can kill it, or give a demote hook",
		},
		{
			"preset and dial",
			adapter.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Dial: []grpc.DialOption{grpc.WithNoProxy()}},
			"dial options are for kind grpc",
		},
		{
			"preset with an empty hook",
			adapter.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Hooks: adapter.Hooks{Demote: []string{""}}},
			"demote hook has an empty command",
		},
		{
			"stall too short for the interval",
			adapter.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Stall: adapter.Stall{Decode: time.Second}},
			"stall-decode 1s must be between 4 intervals, 2s",
		},
		{
			"what only presets have",
			adapter.Config{
				Kind:    "tcp",
				Target:  "127.0.0.1:1",
				Hooks:   demoted,
				Model:   "m",
				Metrics: "http://127.0.0.1:1/metrics",
			},
			"model, metrics cannot be set for kind tcp",
		},
		{
			"no demote hook",
			adapter.Config{Kind: "tcp", Target: "10.0.0.1:80", Hooks: adapter.Hooks{Promote: []string{"true"}}},
			"needs a demote hook",
		},
		{"no target", adapter.Config{Kind: "tcp"}, "must be host:port"},
		{"no port", adapter.Config{Kind: "grpc", Target: "127.0.0.1"}, "must be host:port"},
		{"bad port", adapter.Config{Kind: "tcp", Target: "127.0.0.1:0"}, "between 1 and 65535"},
		{"not a URL", adapter.Config{Kind: "http", Target: "127.0.0.1:8000"}, "must be a health URL"},
		{"other scheme", adapter.Config{Kind: "http", Target: "ftp://a/b"}, "must be a health URL"},
		{"plaintext off loopback", adapter.Config{Kind: "grpc", Target: "10.0.0.1:9001"}, "set transport credentials"},
		{
			"hooks of grpc",
			adapter.Config{Kind: "grpc", Target: "127.0.0.1:1", Hooks: adapter.Hooks{Promote: []string{"true"}}},
			"remove the hooks",
		},
		{
			"dial of tcp",
			adapter.Config{Kind: "tcp", Target: "127.0.0.1:1", Dial: []grpc.DialOption{grpc.WithNoProxy()}},
			"dial options are for kind grpc",
		},
		{
			"empty hook",
			adapter.Config{Kind: "tcp", Target: "127.0.0.1:1", Hooks: adapter.Hooks{Demote: []string{""}}},
			"demote hook has an empty command",
		},
		{
			"interval",
			adapter.Config{Kind: "tcp", Target: "127.0.0.1:1", Interval: time.Millisecond},
			"interval 1ms must be between 10ms and 1m0s",
		},
		{"timeout", adapter.Config{Kind: "tcp", Target: "127.0.0.1:1", Timeout: -1}, "timeout -1ns must be"},
		{"fail after", adapter.Config{Kind: "tcp", Target: "127.0.0.1:1", FailAfter: -1}, "fail-after -1 must be"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			err := tc.cfg.Validate()
			if tc.want == "" {
				if err != nil {
					t.Fatal(err)
				}
				return
			}
			wantIs(t, err, hastate.ErrInvalid)
			if !strings.Contains(err.Error(), tc.want) {
				t.Fatalf("error is %q, want %q in it", err, tc.want)
			}
			_, oerr := adapter.Open(tc.cfg)
			wantIs(t, oerr, hastate.ErrInvalid)
		})
	}
	// One of these is enough for a server that cannot be told to end its work.
	for _, cfg := range []adapter.Config{{Hooks: demoted}, {Killable: true}} {
		cfg.Kind, cfg.Target = "openai", "http://127.0.0.1:1"
		if err := cfg.Validate(); err != nil {
			t.Error(err)
		}
	}
	_, err := adapter.Open(adapter.Config{
		Kind:   "tcp",
		Target: "127.0.0.1:1",
		Hooks:  adapter.Hooks{Promote: []string{"/no/such/hook"}},
	})
	wantIs(t, err, hastate.ErrInvalid)
}

var demoted = adapter.Hooks{Demote: []string{"true"}}
