// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"embed"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

// accepted has an archive for each release. Its text lists command lines that the release accepted,
// one on each line, and its files are those that they read. Lines are added, and never changed.
//
//go:embed testdata/accepted/*.txtar
var accepted embed.FS

var quotedWord = regexp.MustCompile(`'([^']*)'|([^\s']+)`)

// stubs are the programs that the commands in the archives start.
const stubs = "vllm sglang python3 llama-server ollama tritonserver text-generation-launcher start.sh docker podman"

// ReplayAccepted runs each release's command lines of a program, and fails if one is refused. Each
// line gets a new directory, and && separates commands in it. 'hanode run' becomes 'hanode config
// check'.
//
// To prove new lines against a release, select it with -run, and set RELEASE_BIN to the directory
// of its programs.
func ReplayAccepted(t *testing.T, program string, run func(args ...string) (code int, stdout, stderr string)) {
	t.Helper()
	bin := t.TempDir()
	replayed := 0
	for name := range strings.FieldsSeq(stubs) {
		check(t, os.Symlink("/bin/true", filepath.Join(bin, name)))
	}
	t.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH"))
	t.Setenv("ACCEPTED_SECRET", "secret-0123456789abcdef") // for {env: NAME} in a fleet.yaml
	if dir := os.Getenv("RELEASE_BIN"); dir != "" {
		run = func(args ...string) (int, string, string) {
			cmd := exec.Command(filepath.Join(dir, program), args...) //nolint:gosec // the developer names it
			out, _ := cmd.CombinedOutput()                            // the exit code tells
			return cmd.ProcessState.ExitCode(), "", string(out)
		}
	}
	paths, err := fs.Glob(accepted, "testdata/accepted/*.txtar")
	check(t, err)
	for _, path := range paths {
		data, err := accepted.ReadFile(path)
		check(t, err)
		archive := txtar.Parse(data)
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txtar"), func(t *testing.T) {
			for line := range strings.Lines(string(archive.Comment)) {
				if strings.HasPrefix(line, program+" ") {
					replayed++
					replay(t, archive, line, run)
				}
			}
		})
	}
	if replayed == 0 {
		t.Errorf("there is no command line of %s", program)
	}
}

func replay(t *testing.T, archive *txtar.Archive, line string, run func(...string) (int, string, string)) {
	t.Helper()
	dir := memdir.New(t)
	t.Chdir(dir)
	t.Setenv("HACTL_CONFIG", filepath.Join(dir, "contexts.yaml"))
	check(t, txtar.Write(archive, dir))
	for command := range strings.SplitSeq(strings.Replace(line, "hanode run ", "hanode config check ", 1), " && ") {
		var words []string
		for _, m := range quotedWord.FindAllStringSubmatch(command, -1) {
			words = append(words, m[1]+m[2])
		}
		if words[0] == "rm" {
			check(t, os.RemoveAll(words[len(words)-1]))
		} else if code, _, stderr := run(words[1:]...); code != 0 {
			t.Errorf("a release accepted this, so warn instead of refusing it: %sexit code %d: %s", line, code, stderr)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
