// SPDX-License-Identifier: Apache-2.0

package provision

import "testing"

func TestHideSecrets(t *testing.T) {
	for line, want := range map[string]string{
		`  command: [serve, --apikey, s3cret, --max-tokens, "5"]`: `  command: [serve, --apikey, (hidden), ` +
			`--max-tokens, "5"]`,
		`  command: [docker, run, -e, TOKEN=s3cret, image]`: `  command: [docker, run, -e, ` +
			`TOKEN=(hidden), image]`,
		`  command: [serve, "https://store/m.gguf?token=s3cret"]`: `  command: [serve, "https://store/m.gguf?token=(hidden)]`,
		`  command: [serve, --cache, "redis://:s3cret@cache:6379"]`: `  command: [serve, --cache, ` +
			`"redis://(hidden)@cache:6379"]`,
		`    target: "http://user:s3cret@127.0.0.1:8000"`: `    target: "http://(hidden)@127.0.0.1:8000"`,
		`  command: [docker, run, "vllm/vllm@sha256:01", monkey, m]`: `  command: [docker, run, ` +
			`"vllm/vllm@sha256:01", monkey, m]`,
	} {
		if got := hideSecrets(line); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
