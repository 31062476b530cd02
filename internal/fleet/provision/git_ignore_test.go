// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"os/exec"
	"strings"
	"testing"
)

func TestIgnoreInGit(t *testing.T) {
	for name, test := range map[string]struct{ existing, want string }{
		"new":              {"", ".gitignore fleet.yaml"},
		"list of 0.7.0":    {"/*.key\n/ca.pem\n/a/\n", ".gitignore fleet.yaml"},
		"own exception":    {"!/README.md", ".gitignore README.md fleet.yaml"},
		"saved on Windows": {"\ufeff!/README.md\r\n", ".gitignore README.md fleet.yaml"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			put(t, dir, ignoreFile, test.existing)
			for _, file := range []string{"hf-token", ".env", "logs/a.log", "data/a/state.db", "README.md"} {
				if err := (&Plan{dir: dir}).write(file, []byte("secret")); err != nil {
					t.Fatal(err)
				}
			}
			apply(t, dir, twoModels)
			first := get(dir, ignoreFile)
			apply(t, dir, twoModels)
			if second := get(dir, ignoreFile); second != first {
				t.Errorf("the second run has changed the file to:\n%s", second)
			}

			git := exec.Command("sh", "-c", "git init -q && git add . && git ls-files")
			git.Dir = dir
			staged, err := git.Output()
			if got := strings.Join(strings.Fields(string(staged)), " "); err != nil || got != test.want {
				t.Errorf("Git has %q, want %q: %v", got, test.want, err)
			}
		})
	}
}
