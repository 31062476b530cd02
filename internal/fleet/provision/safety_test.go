// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func fleetWith(model string) string { return "hosts: a\nmodels: {m: {" + model + "}}" }

func TestExposure_KnownServersAreBound(t *testing.T) {
	for model, want := range map[string]string{
		`preset: vllm, command: vllm serve /m`:                     "--host, 127.0.0.1",
		`preset: tgi, command: text-generation-launcher`:           "--hostname, 127.0.0.1",
		`preset: triton, command: tritonserver`:                    "--http-address, 127.0.0.1, --grpc-address, 127.0.0.1",
		`preset: triton, command: tritonserver --http-address ::1`: "--grpc-address, 127.0.0.1",
		`preset: mlserver, command: start`:                         "MLSERVER_HOST=127.0.0.1",
		`preset: mlserver, command: docker run --net=host i`:       "-e, MLSERVER_HOST",
		`preset: ollama, command: docker run --net=host i`:         "OLLAMA_HOST=127.0.0.1",

		`preset: triton, command: tritonserver, allow_exposed: true`: "!-address",
		`preset: triton, command: docker run i tritonserver`:         "!-address",
	} {
		expect(t, generated(t, model), want)
	}
}

func TestExposure_IsRefusedUnlessAllowed(t *testing.T) {
	for model, want := range map[string]string{
		`preset: vllm, command: vllm serve /m --host 0.0.0.0`:                 `"--host 0.0.0.0"`,
		`preset: sglang, command: "sglang serve --host=::"`:                   `"--host=::"`,
		`preset: vllm, command: "sh -c 'vllm serve /m --host 0.0.0.0'"`:       `"--host 0.0.0.0"`,
		`preset: vllm, command: vllm serve /m, verbatim: true`:                `add "--host 127.0.0.1"`,
		`preset: triton, command: tritonserver --grpc-address 10.0.0.1`:       "--grpc-address 10.0.0.1",
		`preset: ollama, command: ollama serve, env: {OLLAMA_HOST: ":11434"}`: "OLLAMA_HOST=:11434",
		`preset: vllm, command: "docker run -p {port}:8000 i"`:                `"-p 7302:8000"`,
		`preset: vllm, command: "podman run -p [::]:{port}:8000 i"`:           "-p [::]:7302:8000",
		`preset: vllm, command: docker run -P i`:                              "--publish-all",
		`paths: /a, command: "uvicorn app:app --host 0.0.0.0 --port {port}"`:  `"--host 0.0.0.0"`,
		`paths: /a, command: "gunicorn -b 0.0.0.0:{port} app:app"`:            `"0.0.0.0:7302"`,
		`paths: /a, command: "app {port}", env: {UVICORN_HOST: 0.0.0.0}`:      "UVICORN_HOST=0.0.0.0",
		`paths: /a, command: "app -listen :{port}"`:                           `":7302"`,
	} {
		expect(t, refusal(t, memdir.New(t), fleetWith(model)), "line 2: ", want, `add "allow_exposed: true"`)
		apply(t, memdir.New(t), fleetWith(model+", allow_exposed: true"))
	}
}

func TestExposure_OtherAddressesAreAccepted(t *testing.T) {
	for _, model := range []string{
		`paths: /a, command: "app --port {port} --host 10.0.0.9 --metrics :9100"`,
		`paths: /a, command: "docker run --network host --hostname app i --port {port}"`,
		`paths: /a, command: "docker run -p 127.0.0.1:{port}:80 i --host 0.0.0.0"`,
		`preset: vllm, command: [sh, -c, "vllm serve /m --host $ADDRESS"]`,
	} {
		apply(t, memdir.New(t), fleetWith(model))
	}
}

func TestExposure_AnUpgradeRestartsNoServer(t *testing.T) {
	const triton = "preset: triton, command: tritonserver"
	for model, refused := range map[string]bool{triton: true, "preset: vllm, command: vllm serve /m": false} {
		dir := memdir.New(t)
		apply(t, dir, fleetWith(model+", allow_exposed: true"))
		put(t, dir, stateFile,
			strings.Replace(get(dir, stateFile), fmt.Sprintln("revision:", generatorVersion), "revision: 1\n", 1))

		if refused {
			const flags = "--http-address 127.0.0.1 --grpc-address 127.0.0.1"
			expect(t, refusal(t, dir, fleetWith(model)), `add "`+flags+`"`)
			model += " " + flags
		}
		apply(t, dir, fleetWith(model))
	}
}

func TestAbortCounters_AreRequired(t *testing.T) {
	for model, want := range map[string]string{
		`preset: vllm, command: vllm serve /m --disable-log-stats`: "remove that flag",
		`preset: sglang, command: sglang serve, verbatim: true`:    `add "--enable-metrics"`,
		`preset: sglang, command: "start {port}"`:                  `add "verbatim: true"`,
	} {
		expect(t, refusal(t, memdir.New(t), fleetWith(model)), "aborted response", want)
	}
}

func TestStoredData_NeedsAChoiceOfBackups(t *testing.T) {
	const vllm = "preset: vllm, command: vllm serve /m"
	for _, file := range []string{
		fleetWith(vllm + ", store_responses: true"),
		fleetWith(vllm) + "\ngate: {store_responses: yes}",
		fleetWith("preset: stateful, command: app"),
		fleetWith(`preset: grpc, command: "app {port}"`),
		fleetWith(`paths: /a, command: "app {port} {certs}"`),
	} {
		expect(t, refusal(t, memdir.New(t), file), "models.m", `"backup_to: none"`)
		for value, want := range map[string]string{"none": "!backup:", "/mnt/backups": "recipients: [age1"} {
			dir := memdir.New(t)
			apply(t, dir, file+"\nbackup_to: "+value)
			expect(t, get(dir, "a/hanode.yaml"), want)
		}
	}
}

func TestWarming_IsOnlyForKnownEngines(t *testing.T) {
	for model, want := range map[string]string{
		`preset: llamacpp, command: llama-server`: "warm: true",
		`preset: openai, command: "app {port}"`:   "!warm",
		`paths: /a, command: "app {port}"`:        "!warm",
	} {
		expect(t, generated(t, model), want)
	}
}
