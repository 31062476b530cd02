// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

func TestMigrate_CommandsOf040(t *testing.T) {
	dir := memdir.New(t)
	const file = `hosts: [a, b]
models:
  v: {preset: vllm, command: vllm serve /m}
  l: {preset: llamacpp, command: llama-server -m /m}
`
	apply(t, dir, file)
	released := strings.NewReplacer(
		`name, "v"]`,
		`name, "v", --shutdown-timeout, "5"]`,
		`alias, "l"]`,
		`alias, "l", --log-verbosity, "2"]`,
		fmt.Sprintln("revision:", generatorVersion),
		"",
	)
	for _, name := range []string{
		stateFile, "a/v-1/hanode.yaml", "a/l-1/hanode.yaml", "b/v-1/hanode.yaml", "b/l-1/hanode.yaml",
	} {
		put(t, dir, name, released.Replace(get(dir, name)))
	}
	apply(t, dir, strings.Replace(file, "b]", "b, c]", 1))
	expect(t, get(dir, "a/v-1/hanode.yaml"), "--shutdown-timeout")
	expect(t, get(dir, "a/l-1/hanode.yaml")+get(dir, "c/v-1/hanode.yaml"), "llama-server", "vllm", "!--log-verbosity",
		"!--shutdown-timeout")
	apply(t, dir, strings.Replace(file, "serve /m", "serve /new", 1))
	expect(t, get(dir, "a/v-1/hanode.yaml"), "!--shutdown-timeout")
}

// Releases 0.5.0 to 0.7.0 store only the whole command.
func TestMigrate_KeptFlagsOf070(t *testing.T) {
	dir := memdir.New(t)
	const file = "hosts: a\nmodels: {v: {preset: vllm, command: vllm serve /m}}"
	apply(t, dir, file)
	withFlag := strings.NewReplacer(`name, "v"]`, `name, "v", --shutdown-timeout, "5"]`)
	config := withFlag.Replace(get(dir, "a/v-1/hanode.yaml"))
	put(t, dir, "a/v-1/hanode.yaml", config)
	_, command, _ := strings.Cut(config, "  command: ")
	const slot = "        slot: 1\n"
	put(t, dir, stateFile,
		strings.Replace(withFlag.Replace(get(dir, stateFile)), slot, slot+"        released: "+command, 1))

	for range 2 {
		apply(t, dir, file)
		if got := get(dir, "a/v-1/hanode.yaml"); got != config {
			t.Fatalf("the server's file has changed to:\n%s", got)
		}
		expect(t, get(dir, stateFile), "version: 2\n", "released: [vllm, serve", "kept_flags: [--shutdown-timeout")
	}
}

func TestKeptFlags_NotThoseThatTheOperatorRemoves(t *testing.T) {
	dir := memdir.New(t)
	const file = "hosts: a\nmodels: {v: {preset: vllm, command: 'vllm serve /m --port {port} --served-model-name v%s'}}"
	apply(t, dir, fmt.Sprintf(file, " --host 127.0.0.1 --shutdown-timeout 5"))
	apply(t, dir, fmt.Sprintf(file, " --host 127.0.0.1"))
	expect(t, get(dir, "a/v-1/hanode.yaml"), "vllm", "!--shutdown-timeout")
}
