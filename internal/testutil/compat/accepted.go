// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"embed"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rogpeppe/go-internal/txtar"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

// accepted has what the last release accepted: see testdata/README.md.
//
//go:embed testdata/accepted
var accepted embed.FS

var quotedWord = regexp.MustCompile(`'([^']*)'|([^\s']+)`)

// stubs are the programs that the recorded commands start.
const stubs = "vllm sglang python3 llama-server ollama tritonserver text-generation-launcher start.sh docker podman " +
	"fakeengine uvicorn"

// runFunc runs a program with these arguments.
type runFunc = func(args ...string) (code int, stdout, stderr string)

// ParseManual checks that a program takes the flags and arguments of each of its command lines in
// the last release's manual. It runs none of them.
func ParseManual(t *testing.T, newRoot func() *cobra.Command) {
	t.Helper()
	program := newRoot().Name()
	for _, line := range linesOf(t, readAccepted(t, "manual-commands.txt"), program) {
		cmd, err := parseFlags(newRoot(), line)
		if err == nil {
			err = errors.Join(checkArguments(cmd), cmd.ValidateRequiredFlags(), cmd.ValidateFlagGroups())
		}
		if err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}

	// A command in a sentence may lack its arguments, or the value of its last flag.
	for _, line := range linesOf(t, readAccepted(t, "manual-mentions.txt"), program) {
		cmd, err := parseFlags(newRoot(), line)
		if err == nil && cmd.Flags().NArg() > 0 {
			err = checkArguments(cmd)
		}
		if err != nil && !errors.As(err, new(*pflag.ValueRequiredError)) {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// parseFlags returns the subcommand that a command line names, with its flags set.
func parseFlags(root *cobra.Command, line string) (*cobra.Command, error) {
	cmd, args, err := root.Find(splitWords(line)[1:])
	if err != nil {
		return nil, err
	}
	return cmd, cmd.ParseFlags(args)
}

func checkArguments(cmd *cobra.Command) error {
	args := cmd.Flags().Args()
	if cmd.HasSubCommands() && len(args) > 0 {
		return errors.New("unknown command " + args[0])
	}
	return cmd.ValidateArgs(args)
}

// ReplayAccepted runs the recorded command lines of a program that need no cluster, and fails if
// one is refused. Only a variant, which may be older than the last release, may need a step of the
// upgrade notes. Each line gets a new directory with the files of its archive, and && separates
// commands in it.
// 'hanode run' becomes 'hanode config check'.
func ReplayAccepted(t *testing.T, program string, run runFunc) {
	t.Helper()
	bin := t.TempDir()
	for name := range strings.FieldsSeq(stubs) {
		must(t, os.Symlink("/bin/true", filepath.Join(bin, name)))
	}
	t.Setenv("PATH", bin+string(os.PathListSeparator)+os.Getenv("PATH"))
	for _, name := range []string{"ACCEPTED_SECRET", "CI_KEY"} { // for {env: NAME} in a fleet.yaml
		t.Setenv(name, name+"-0123456789abcdef")
	}
	for _, name := range []string{"manual-files.txtar", "variants.txtar"} {
		archive := readAccepted(t, name)
		for _, line := range linesOf(t, archive, program) {
			t.Run(name, func(t *testing.T) {
				enterNewDirectory(t, archive)
				replay(t, line, run, name == "variants.txtar")
			})
		}
	}
}

// enterNewDirectory changes to a directory with the files of an archive, a CA, and the
// certificates n1 and admin.
func enterNewDirectory(t *testing.T, archive *txtar.Archive) {
	t.Helper()
	dir := memdir.New(t)
	t.Chdir(dir)
	t.Setenv("HACTL_CONFIG", filepath.Join(dir, "contexts.yaml"))
	must(t, txtar.Write(archive, dir))

	_, err := pki.Init(dir, 2*time.Hour)
	must(t, err)
	for _, request := range []pki.Request{
		{Name: "n1", Role: auth.Node, Hosts: []string{"127.0.0.1", "10.0.0.1"}, ValidFor: time.Hour},
		{Name: "admin", Role: auth.Admin, ValidFor: time.Hour},
	} {
		_, err := pki.Issue(dir, request)
		must(t, err)
	}
}

func replay(t *testing.T, line string, run runFunc, mayNeedSteps bool) {
	t.Helper()
	for command := range strings.SplitSeq(strings.Replace(line, "hanode run ", "hanode config check ", 1), " && ") {
		words := splitWords(command)
		for strings.Contains(words[0], "=") {
			name, value, _ := strings.Cut(words[0], "=")
			t.Setenv(name, value)
			words = words[1:]
		}
		var code int
		var stderr string
		if mayNeedSteps {
			code, stderr = runWithUpgradeSteps(t, run, words[1:])
		} else {
			code, _, stderr = run(words[1:]...)
		}
		if code != 0 && breakingChange.MatchString(stderr) {
			code, stderr = runWithUpgradeSteps(t, run, words[1:])
		}
		if code != 0 {
			t.Fatalf("the last release accepted this: %s\nexit code %d: %s", line, code, stderr)
		}
	}
}

func readAccepted(t *testing.T, name string) *txtar.Archive {
	t.Helper()
	data, err := accepted.ReadFile("testdata/accepted/" + name)
	must(t, err)
	return txtar.Parse(data)
}

// linesOf returns the lines before an archive's files that call a program.
func linesOf(t *testing.T, archive *txtar.Archive, program string) []string {
	t.Helper()
	calls := regexp.MustCompile(`^(\w+=\S+ )*` + program + ` `)
	lines := strings.Split(string(archive.Comment), "\n")
	lines = slices.DeleteFunc(lines, func(line string) bool { return !calls.MatchString(line) })
	if len(lines) == 0 {
		t.Fatalf("there is no command line of %s", program)
	}
	return lines
}

// splitWords splits a command at spaces, except within single quotes.
func splitWords(command string) []string {
	var words []string
	for _, match := range quotedWord.FindAllStringSubmatch(command, -1) {
		words = append(words, match[1]+match[2])
	}
	return words
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
