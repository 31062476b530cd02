// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

const fileWithSecrets = `hosts: [a]
keys: {shop: {env: SHOP_KEY}}
models:
  m:
    preset: vllm
    command: vllm serve /m
    env: {HF_TOKEN: {file: token}}
    api_key_file: key
    gate: {fallback: "https://example.com/v1", fallback_key_file: fallback-key}
`

func dirWithSecrets(t *testing.T) string {
	t.Helper()
	dir := memdir.New(t)
	t.Setenv("SHOP_KEY", "shop-0123456789abcdef")
	put(t, dir, "token", "it's the first")
	put(t, dir, "key", "server-secret")
	put(t, dir, "fallback-key", "fallback-secret")
	apply(t, dir, fileWithSecrets)
	return dir
}

func TestSecrets_ThatAreLackingKeepTheirValues(t *testing.T) {
	for _, fromOlderRelease := range []bool{false, true} {
		dir := dirWithSecrets(t)
		t.Setenv("SHOP_KEY", "")
		for _, name := range []string{"token", "key", "fallback-key"} {
			if err := os.Remove(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
		}
		if fromOlderRelease {
			forgetSecrets(t, dir)
		}

		p := run(t, Request{Dir: dir, AppliedFile: fileWithSecrets})
		if len(p.Changes) > 0 {
			t.Errorf("changes: %v", p.Changes)
		}
		expect(t, fmt.Sprint(p.Warnings), "installed values: fallback-key, key, {env: SHOP_KEY}, {file: token}")

		apply(t, dir, strings.Replace(fileWithSecrets, "[a]", "[a, b]", 1))
		expect(t, get(dir, "b/client-keys")+get(dir, "b/m-1/server-key"), "shop-0123456789abcdef", "server-secret")
		expect(t, variablesIn(get(dir, "b/m-1/node.env"))["HF_TOKEN"], "it's the first")

		// Another reference is another secret.
		expect(
			t,
			refusal(t, dir, strings.Replace(fileWithSecrets, "SHOP_KEY", "NEW_KEY", 1)),
			"NEW_KEY",
			"no value for it",
		)
		if _, err := NewPlan(Request{Dir: dir, HostsOnly: true}); err != nil {
			t.Errorf("a command that needs no secret fails: %v", err)
		}
	}
}

func TestSecrets_AReplacedValueReturnsOnlyOnPurpose(t *testing.T) {
	dir := dirWithSecrets(t)
	guarded := func() string {
		_, err := NewPlan(Request{Dir: dir, GuardSecrets: true})
		return fmt.Sprint(err)
	}
	for _, value := range []string{"second", "third"} {
		put(t, dir, "token", value)
		run(t, Request{Dir: dir, Operator: "ann"})
	}
	put(t, dir, "token", "it's the first\n")
	expect(t, guarded(), "{file: token} has an old value here, which ann replaced", "!the first")
	expect(t, get(dir, stateFile), "!second")

	run(t, Request{Dir: dir, Operator: "bob"})
	run(t, Request{Dir: dir, GuardSecrets: true})
	put(t, dir, "token", "third")
	expect(t, guarded(), "which bob replaced")
}

// forgetSecrets makes the state that of an older hactl.
func forgetSecrets(t *testing.T, dir string) {
	t.Helper()
	older, _, _ := strings.Cut(get(dir, stateFile), "\nsecrets:")
	put(t, dir, stateFile, older+"\n")
}

func TestSecrets_OfAnOlderStateGoByTheirReferences(t *testing.T) {
	dir := dirWithSecrets(t)
	both := strings.Replace(fileWithSecrets, "{env: SHOP_KEY}", "[{env: LEAKED}, {env: SHOP_KEY}]", 1)
	t.Setenv("LEAKED", "leaked-0123456789abcdef")
	apply(t, dir, both)
	forgetSecrets(t, dir)
	t.Setenv("SHOP_KEY", "")

	for _, renamed := range []string{"file: token", "api_key_file: key"} {
		put(t, dir, FleetFile, strings.Replace(both, renamed, renamed+"2", 1))
		_, err := NewPlan(Request{Dir: dir, AppliedFile: both})
		expect(t, fmt.Sprint(err), "no value for it")
	}
	expect(t, refusal(t, dir, fileWithSecrets), "no value for it") // the applied file is not known
	run(t, Request{Dir: dir, AppliedFile: both})
	expect(t, get(dir, "a/client-keys"), "shop-0123456789abcdef", "!leaked")
}
