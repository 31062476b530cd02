// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestNames_OllamaSwapsItsModels(t *testing.T) {
	expect(t, generated(t, `preset: ollama, command: ollama serve, model: "*", names: [a, "b:8b"]`),
		"\n    model: \"*\"\n", "!served_model", "!without --model")
	expect(t, refusal(t, memdir.New(t), `{hosts: a, models: {m: {preset: vllm, command: vllm serve, model: "*"}}}`),
		"use a fixed name")
}
