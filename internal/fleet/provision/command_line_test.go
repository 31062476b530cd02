// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestCommand_AsPasted(t *testing.T) {
	file := func(command string) string {
		return "x-common: &common {preset: vllm}\nhosts: [a]\nmodels:\n  chat:\n    <<: *common\n    command: " +
			strings.ReplaceAll(command, "\n", "\n      ") + "\n"
	}
	for command, want := range map[string]string{
		"|\nvllm serve /m\n# --enforce-eager\n--seed 1":               "vllm|serve|/m|--seed|1",
		"|\n# it’s $5; \"cheap\n$ vllm serve /m \\ # don't\n--seed 1": "vllm|serve|/m|--seed|1",
		"|\nvllm serve /m `# why` \\\n--seed 1 a#b '#c'":              "vllm|serve|/m|--seed|1|a#b|#c",
		"|\nvllm serve /m --limit '{\"image\": 2,\n\"video\": 0}' # x": "vllm|serve|/m|--limit|{\"image\": 2,\n" +
			"\"video\": 0}",
		"$ vllm serve /m # a comment of YAML": "vllm|serve|/m",
	} {
		f, _, err := parseFile(FleetFile, []byte(file(command)))
		if got := strings.Join(f.Models["chat"].Command, "|"); err != nil || got != want {
			t.Errorf("%q: %q, %v", command, got, err)
		}
	}
	for command, want := range map[string]string{
		">\nvllm serve /m\n# --enforce-eager\n--seed 1": "it has a comment",
		"vllm serve /m\n# --enforce-eager\n--seed 1":    `write "command: |"`,
		`vllm serve /m --limit '{"image": 2}'`:          `write "command: |"`,
		"\nvllm serve /m\n--limit '{\"image\": 2}'":     `write "command: |"`,
	} {
		expect(t, planError(t, memdir.New(t), file(command)), "line 6: ", want)
	}
	for command, want := range map[string]string{
		"|\nsource /opt/bin/activate\nvllm serve /m":      `begins with "source"`,
		"|\nconda activate vllm\nvllm serve /m":           `begins with "conda activate"`,
		"|\n# first\nexport HF_TOKEN=hush\nvllm serve /m": "put variables into env",
	} {
		expect(t, printed(apply(t, memdir.New(t), file(command))), want, "!hush")
	}
	expect(
		t,
		printed(apply(t, memdir.New(t), file("[vllm, serve, /m, --api-key hush]"))),
		"--api-key and its value are one argument",
		"!hush",
	)
	expect(t, planError(t, memdir.New(t), file("vllm serve /m")+"    gpus: 0,1\n"), "[0+1] one server on two GPUs")
}
