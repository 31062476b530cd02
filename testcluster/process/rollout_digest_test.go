// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRollout_ChecksTheDigestOfALocalFile(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	save := func(version, weights string) string {
		path := filepath.Join(dir, version+".gguf")
		if err := os.WriteFile(path, []byte(weights), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	c := newCluster(t, options{nodeArgs: func(string) []string {
		at := addresses(t, 2)
		return []string{
			"--instance-kind", "vllm", "--instance-target", "http://" + at[0], "--instance-address", at[0],
			"--instance-version", "llama:v1", "--",
			"sh", "-c", `exec "$@"`, filepath.Join(dir, "{version}.gguf"), enginePath, "-dialect", "vllm", "-http",
			at[0], "-control", at[1],
		}
	}})
	h, madeUp := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}, fmt.Sprintf("sha256:%064d", 1)
	h.fails(
		1,
		[]string{"not that of --digest"},
		"model",
		"register",
		"llama:v1",
		"--digest",
		madeUp,
		"--file",
		save("v1", "old weights"),
	)
	h.ok("model", "register", "llama:v1", "--digest", madeUp)
	h.ok("model", "register", "llama:v2", "--file", save("v2", "new weights"))
	c.ready(3)
	h.ok("group", "set", "default", "--model", "llama:v1")
	c.serving(0)

	save("v2", "new wei")
	h.fails(1, []string{"rolled back", "v2.gguf has digest"}, "rollout", "start", "default", "llama:v2", "--watch")
	save("v2", "new weights")
	h.ok("rollout", "start", "default", "llama:v2", "--watch")
	h.ok("rollout", "start", "default", "llama:v1", "--watch") // the way back is not checked
}
