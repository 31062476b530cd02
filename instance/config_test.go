// SPDX-License-Identifier: Apache-2.0

package instance_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance"
)

func TestConfig_Validate(t *testing.T) {
	for _, tc := range []struct {
		name string
		cfg  instance.Config
		want string // part of the error; empty: none
	}{
		{"grpc", instance.Config{Kind: "grpc", Target: "127.0.0.1:9001"}, ""},
		{"grpc localhost", instance.Config{Kind: "grpc", Target: "localhost:9001"}, ""},
		{"http", instance.Config{Kind: "http", Target: "http://127.0.0.1:8000/health", Hooks: demoted}, ""},
		{
			"https without port",
			instance.Config{Kind: "http", Target: "https://models.example/health", Hooks: demoted},
			"",
		},
		{"tcp elsewhere", instance.Config{Kind: "tcp", Target: "10.0.0.1:80", Hooks: demoted}, ""},
		{"no kind", instance.Config{Target: "127.0.0.1:1"}, `unknown kind "": use grpc, http or tcp`},
		{
			"no such preset",
			instance.Config{Kind: "vlllm", Target: "http://127.0.0.1:1"},
			`unknown kind "vlllm": use grpc, http or tcp, or a preset: vllm, `,
		},
		{"preset without a target", instance.Config{Kind: "vllm"}, "needs a target"},
		{
			"preset with an address",
			instance.Config{Kind: "vllm", Target: "127.0.0.1:8000"},
			`target "127.0.0.1:8000" is not a URL like http://127.0.0.1:8000`,
		},
		{
			"preset with an address for its metrics",
			instance.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Metrics: "127.0.0.1:2"},
			`metrics "127.0.0.1:2" is not a URL`,
		},
		{
			"preset without the file of its authority",
			instance.Config{Kind: "vllm", Target: "http://127.0.0.1:1", CAFile: "/no/such/file"},
			"read the model server's CA file",
		},
		{
			"preset that nothing can silence",
			instance.Config{Kind: "openai", Target: "http://127.0.0.1:1"},
			"start it under this node ('hanode run -- CMD'), which can kill it, or give a demote hook",
		},
		{
			"preset and dial",
			instance.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Dial: []grpc.DialOption{grpc.WithNoProxy()}},
			"dial options are for kind grpc",
		},
		{
			"preset with an empty hook",
			instance.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Hooks: instance.Hooks{Demote: []string{""}}},
			"demote hook has an empty command",
		},
		{
			"stall too short for the interval",
			instance.Config{Kind: "vllm", Target: "http://127.0.0.1:1", Stall: instance.Stall{Decode: time.Second}},
			"stall-decode 1s must be between 4 intervals, 2s",
		},
		{
			"what only presets have",
			instance.Config{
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
			instance.Config{Kind: "tcp", Target: "10.0.0.1:80", Hooks: instance.Hooks{Promote: []string{"true"}}},
			"needs a demote hook",
		},
		{"no target", instance.Config{Kind: "tcp"}, "must be host:port"},
		{"no port", instance.Config{Kind: "grpc", Target: "127.0.0.1"}, "must be host:port"},
		{"bad port", instance.Config{Kind: "tcp", Target: "127.0.0.1:0"}, "between 1 and 65535"},
		{"not a URL", instance.Config{Kind: "http", Target: "127.0.0.1:8000"}, "must be a health URL"},
		{"other scheme", instance.Config{Kind: "http", Target: "ftp://a/b"}, "must be a health URL"},
		{"plaintext off loopback", instance.Config{Kind: "grpc", Target: "10.0.0.1:9001"}, "set transport credentials"},
		{
			"hooks of grpc",
			instance.Config{Kind: "grpc", Target: "127.0.0.1:1", Hooks: instance.Hooks{Promote: []string{"true"}}},
			"remove the hooks",
		},
		{
			"dial of tcp",
			instance.Config{Kind: "tcp", Target: "127.0.0.1:1", Dial: []grpc.DialOption{grpc.WithNoProxy()}},
			"dial options are for kind grpc",
		},
		{
			"empty hook",
			instance.Config{Kind: "tcp", Target: "127.0.0.1:1", Hooks: instance.Hooks{Demote: []string{""}}},
			"demote hook has an empty command",
		},
		{
			"interval",
			instance.Config{Kind: "tcp", Target: "127.0.0.1:1", Interval: time.Millisecond},
			"interval 1ms must be between 10ms and 1m0s",
		},
		{"timeout", instance.Config{Kind: "tcp", Target: "127.0.0.1:1", Timeout: -1}, "timeout -1ns must be"},
		{"fail after", instance.Config{Kind: "tcp", Target: "127.0.0.1:1", FailAfter: -1}, "fail-after -1 must be"},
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
			_, oerr := instance.Open(tc.cfg)
			wantIs(t, oerr, hastate.ErrInvalid)
		})
	}
	// One of these is enough for a server that cannot be told to end its work.
	for _, cfg := range []instance.Config{{Hooks: demoted}, {Killable: true}} {
		cfg.Kind, cfg.Target = "openai", "http://127.0.0.1:1"
		if err := cfg.Validate(); err != nil {
			t.Error(err)
		}
	}
	_, err := instance.Open(instance.Config{
		Kind:   "tcp",
		Target: "127.0.0.1:1",
		Hooks:  instance.Hooks{Promote: []string{"/no/such/hook"}},
	})
	wantIs(t, err, hastate.ErrInvalid)
}

var demoted = instance.Hooks{Demote: []string{"true"}}
