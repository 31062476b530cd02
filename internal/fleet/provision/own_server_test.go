// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

// generated returns the files of a model's first server on the host a, and the run's warnings.
func generated(t *testing.T, model string) string {
	t.Helper()
	dir := memdir.New(t)
	p := apply(t, dir, "hosts: a\nmodels: {m: {"+model+"}}\nbackup_to: none")
	server := "a/" + p.layout.hosts[0].servers[0].Name
	return fmt.Sprint(get(dir, server+"/hanode.yaml"), get(dir, server+"/node.env"), p.Warnings)
}

// refusal returns the error for a file.
func refusal(t *testing.T, dir, text string) string {
	t.Helper()
	put(t, dir, FleetFile, text)
	_, err := NewPlan(Request{Dir: dir})
	if err == nil {
		t.Fatalf("init accepts:\n%s", text)
	}
	return err.Error()
}

func TestOwnServer_Configuration(t *testing.T) {
	for model, want := range map[string][]string{
		`command: "app {port}", stateless: /predict, paths: ["GET:/jobs/*"], names: [x, y]`: {
			"kind: http", "target: http://127.0.0.1:7302/health\n", "fence: gate", "canary: {blind: true}",
			`"m": {paths: ["GET:/jobs/*"], stateless: [/predict]}`, "balance: spread", "!served_model",
		},
		`command: "app {port}", stateless: [/detect/, /my café/*/, "POST:/.well-known/a;b%2C:c"]`: {
			`stateless: ["/detect/", "/my café/*/", "POST:/.well-known/a;b%2C:c"]`,
		},
		`command: "app {port}", health: /up, canary: {path: /predict, body: '{"x": 1}', interval: 5m}`: {
			"target: http://127.0.0.1:7302/up\n",
			`canary: {blind: true, body: '{"x": 1}', interval: 5m, path: /predict}`,
		},
		`preset: tcp, command: "app {port} {port2}"`: {
			"target: 127.0.0.1:7302", "grpc_address: 127.0.0.1:7402", `[app, "7302", "7402"]`,
		},
		`preset: grpc-health, command: "app {port}", health: pkg.Scorer`: {
			"target: 127.0.0.1:7302", "model: pkg.Scorer", "fence: gate", "!address:",
		},
		`preset: grpc, command: "app {port} {port2}"`: {
			"target: 127.0.0.1:7402", " address: 127.0.0.1:7302", "grpc_address: 127.0.0.1:7402", "!canary",
		},
		`preset: http, urls: ["10.0.0.7:9000"]`: {"target: http://10.0.0.7:9000/health\n", "!    model:"},
		`preset: http, command: "docker run i --port {port} --grpc {port2}"`: {
			"-p, 127.0.0.1:7302:7302, -p, 127.0.0.1:7402:7402", "grpc_address: 127.0.0.1:7402",
		},
		`preset: http, command: "docker run -p 127.0.0.1:{port}:80 -p 127.0.0.1:{port2}:90 i"`: {
			"target: http://127.0.0.1:7302/health\n", "grpc_address: 127.0.0.1:7402", "!7402:7402",
		},
	} {
		expect(t, generated(t, model), want...)
	}
}

func TestOwnServer_Errors(t *testing.T) {
	for model, want := range map[string]string{
		`command: app`:                             `list its paths instead`,
		`preset: none, command: app`:               `models.m.preset: it is "none"`,
		`preset: http, command: app`:               "put {port} into its command",
		`health: up, command: "app {port}"`:        `models.m.health: write "up" as a path`,
		`preset: vllm, health: /up`:                "models.m.health: preset vllm has its own health check",
		`paths: [predict]`:                         `models.m.paths: write "predict" like`,
		`paths: ["/jobs/{id}"]`:                    `models.m.paths: write "/jobs/{id}" like`,
		`paths: [/a/../b]`:                         `models.m.paths: write "/a/../b" like`,
		`stateless: ["/a*"]`:                       `models.m.stateless: write "/a*" like`,
		`preset: http, target: "localhost:1/ping"`: "without a user or a path",
	} {
		expect(t, refusal(t, memdir.New(t), "hosts: a\nmodels: {m: {"+model+"}}"), "line 2: ", want)
	}
}

func TestFurtherPorts(t *testing.T) {
	const (
		grpc    = "grpc_address: 127.0.0.1:7402"
		metrics = "metrics: http://127.0.0.1:7502/metrics"
	)
	for model, want := range map[string][]string{
		`preset: mlserver, command: mlserver start /m`: {"target: http://127.0.0.1:8080", "!MLSERVER_HTTP_PORT"},
		`preset: mlserver, command: mlserver start /m, replicas: 2`: {
			"target: http://127.0.0.1:7302", grpc, metrics, "!collide",
			"MLSERVER_GRPC_PORT=7402\nMLSERVER_HOST=127.0.0.1\nMLSERVER_HTTP_PORT=7302\nMLSERVER_METRICS_PORT=7502",
		},
		`preset: mlserver, command: start, env: {MLSERVER_HTTP_PORT: "{port}", MLSERVER_GRPC_PORT: 9001}`: {
			"grpc_address: 127.0.0.1:9001", metrics, "MLSERVER_GRPC_PORT=9001",
		},
		`preset: mlserver, command: start, env: {MLSERVER_HTTP_PORT: 9000, MLSERVER_METRICS_PORT: 9002}`: {
			"target: http://127.0.0.1:9000", "metrics: http://127.0.0.1:9002/metrics",
		},
		`preset: triton, command: "tritonserver --http-port={port}"`: {
			grpc, metrics,
			`--grpc-port, "7402", --metrics-port, "7502",`,
		},
		`preset: triton, command: "start {port} {port2} {port3}"`: {`[start, "7302", "7402", "7502"]`, grpc, metrics},
		`preset: triton, command: "start {port}", replicas: 2`:    {"collide on the gRPC port", "!grpc_address"},
		`preset: triton, command: docker run i tritonserver`: {
			"127.0.0.1:7302:8000, -p, 127.0.0.1:7402:8001, -p, 127.0.0.1:7502:8002", grpc, metrics,
		},
	} {
		expect(t, generated(t, model), want...)
	}
}

// Moving a server's further ports would restart it.
func TestFurtherPorts_StayForAnExistingServer(t *testing.T) {
	const file = "hosts: a\nmodels: {m: {preset: mlserver, command: start, env: {MLSERVER_HTTP_PORT: '{port}'}%s}}"
	dir := memdir.New(t)
	apply(t, dir, fmt.Sprintf(file, ", verbatim: true"))

	apply(t, dir, fmt.Sprintf(file, ", replicas: 2"))
	apply(t, dir, fmt.Sprintf(file, ", replicas: 2"))
	if env := get(dir, "a/m-1/node.env"); strings.TrimSpace(env) != "MLSERVER_HOST=127.0.0.1\nMLSERVER_HTTP_PORT=7302" {
		t.Errorf("the existing server has %q", env)
	}
	expect(t, get(dir, "a/m-2/node.env"), "MLSERVER_GRPC_PORT=7403")
}

func TestOwnServer_WarnsIfNoRequestReachesIt(t *testing.T) {
	p := apply(t, memdir.New(t), `hosts: a
models:
  lost: {preset: http, command: "app {port}"}
  churn: {command: "app {port}", stateless: /predict}
  fraud: {command: "app {port}", paths: /predict}
`)
	expect(t, fmt.Sprint(p.Warnings), "model lost lists no paths", "!churn lists no", "!fraud lists no",
		"models churn and fraud both have the path /predict", "/m/churn/ and /m/fraud/")
}
