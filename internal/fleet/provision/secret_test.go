// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"strings"
	"testing"
)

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

func TestRedactLine_HidesSecretsAndNothingElse(t *testing.T) {
	for file, lines := range map[string][]string{
		ConfigFile: {
			`  command: [docker, run, -e, HF_TOKEN, vllm/vllm-openai:v0.19.0]`,
			`  command: [serve, --eos-token, "</s>", --max-tokens, "5"]`,
			`  command: [serve, --api-key, s3cret, s3cret2, -hft, s3cret, --hf_token=s3cret, -token, s3cret]`,
			`  command: [sh, -c, "serve --admin-api-key s3cret -H 'Authorization: Bearer s3cret'"]`,
		},
		envFile: {"CUDA_VISIBLE_DEVICES=0,1", "HF_HOME=/srv/cache", "LOG=DEBUG", "OTHER=s3cret", "API_KEY=/a/s3cret"},
	} {
		for _, line := range lines {
			got, _ := redactLine(file, line)
			if strings.Contains(got, "s3cret") || !strings.Contains(line, "s3cret") && got != line {
				t.Errorf("%s is shown as %s", line, got)
			}
		}
	}
}

func TestSecretVariables(t *testing.T) {
	t.Setenv("CACHE", "/srv/cache")
	t.Setenv("NUMBER", "1234")
	t.Setenv("OTHER", "s3cret")
	file, _, err := parseFile("fleet.yaml", []byte(`
hosts: [a, b, c]
seal_secret: {env: SEAL}
backup_to: s3://bucket
keys: {shop: {env: SHOP}, batch: [{env: BATCH}]}
models:
  chat:
    preset: vllm
    command: vllm serve m
    env: {PATH: {env: PATH}, HF_HOME: {env: CACHE}, PASSWORD: {env: NUMBER}, PLAIN: text}
    per_host: {a: {env: {LICENSE: {env: OTHER}}}}
`))
	t.Setenv("AWS_SESSION_TOKEN", "s3cret")
	got := strings.Join((&Plan{File: file}).SecretVariables(), " ")
	if err != nil || !strings.HasSuffix(got, "AWS_SESSION_TOKEN BATCH NUMBER OTHER SEAL SHOP") {
		t.Errorf("got %q, %v", got, err)
	}
}
