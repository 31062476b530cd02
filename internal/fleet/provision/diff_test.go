// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"strings"
	"testing"
)

func TestDescribeChange_ShowsOnlyWhatMeansSomething(t *testing.T) {
	const installed = `# An older comment.
node_id: "n1"

gate:
  listen: "0.0.0.0:8444"
  warm: true
  body: |
    "a"

child:
  command: ["vllm", "serve", "--port", "8000"]
`
	relaid := strings.NewReplacer("\n\n", "\n", "older", "newer", `"n1"`, "n1", `"0.0.0.0:8444"`, "0.0.0.0:8444",
		`"vllm", "serve"`, "vllm, serve").Replace(installed)
	for name, c := range map[string]struct{ wanted, want string }{
		"no change":       {installed, ""},
		"only the layout": {relaid, onlyLayout},
		"a lost key":      {strings.Replace(relaid, "  warm: true\n", "", 1), "-   warm: true"},
		"a moved key":     {strings.Replace(relaid, "  listen:", "listen: x\ntls:\n  listen:", 1), "+ listen: x|+ tls:"},
		"another value": {
			strings.Replace(relaid, "8000", "8001", 1),
			`-   command: ["vllm", "serve", "--port", "8000"]|+   command: [vllm, serve, "--port", "8001"]`,
		},
		"quotes inside a text": {strings.Replace(installed, `"a"`, "a", 1), `-     "a"|+     a`},
	} {
		got := strings.Join(describeChange(ConfigFile, splitLines(installed), splitLines(c.wanted)), "|")
		if got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
