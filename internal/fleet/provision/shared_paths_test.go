// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestSharedPaths_NeedTheFileToSaySo(t *testing.T) {
	fleet := func(ci, model string) string {
		return "hosts: a\nkeys: {shop: [client-key-a, client-key-b], ci: {keys: [client-key-c]" + ci + "}}\nmodels:\n" +
			"  other: {command: 'app {port}', stateless: /predict}\n" +
			"  churn: {command: 'app {port}', paths: /jobs/*" + model + "}\n"
	}
	expect(t, refusal(t, memdir.New(t), fleet("", "")), "models.churn.paths", "ci, shop", "'shared: true'")
	apply(t, memdir.New(t), fleet("", ", shared: true"))
	apply(t, memdir.New(t), fleet(", models: [other]", ""))
}

func TestSharedPaths_CountJobsInAllowPaths(t *testing.T) {
	fleet := func(paths, model string) string {
		return "hosts: a\nkeys: {shop: [client-key-a], ci: [client-key-c]}\nallow_paths: [" + paths + "]\nmodels:\n" +
			"  chat: {preset: vllm, command: 'vllm serve m'}\n  churn: {preset: http, command: 'app {port}'" + model + "}\n"
	}
	for _, paths := range []string{"/jobs, /jobs/*", "POST:/jobs, GET:/jobs/*/result", "/**"} {
		expect(t, refusal(t, memdir.New(t), fleet(paths, "")), "allow_paths", "'shared: true' to the model churn")
	}
	inGate := fleet("/jobs", "") + "gate: {allow_paths: [/jobs/*]}\n"
	expect(t, refusal(t, memdir.New(t), inGate), "allow_paths", "'shared: true' to the model churn")
	apply(t, memdir.New(t), fleet("/jobs, /jobs/*", ", shared: true"))
	apply(t, memdir.New(t), fleet("/metrics, GET:/ui/**, /predict, /v1/videos, /v1/videos/*", ""))
}
