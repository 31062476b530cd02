// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

var shellBlock = regexp.MustCompile("(?ms)^```sh\n(.*?)^```$")

// manualSection returns the text below a second-level heading of a page.
func manualSection(t *testing.T, page, title string) string {
	t.Helper()
	_, section, found := strings.Cut(read(t, "../../docs/"+page), "\n## "+title+"\n")
	if !found {
		t.Fatalf("%s has no section %q", page, title)
	}
	section, _, _ = strings.Cut(section, "\n## ")
	return section
}

// shellSections returns the sh blocks of each section of some pages that has any, and its title.
func shellSections(t *testing.T, pages ...string) (titles []string, sections [][]string) {
	t.Helper()
	for _, name := range pages {
		page, err := os.ReadFile("../../docs/" + name)
		if err != nil {
			t.Fatal(err)
		}
		for section := range strings.SplitSeq(string(page), "\n## ") {
			var blocks []string
			for _, match := range shellBlock.FindAllStringSubmatch(section, -1) {
				blocks = append(blocks, match[1])
			}
			title, _, _ := strings.Cut(section, "\n")
			// The first of these has its own test, and the second does not run on one machine.
			runsHere := title != "A secure cluster" && title != "Real hosts"
			if len(blocks) > 0 && runsHere {
				titles = append(titles, title)
				sections = append(sections, blocks)
			}
		}
	}
	return titles, sections
}

// TestGettingStarted runs the sh blocks of Getting started and Without a fleet. The first section
// builds, the second runs a fleet, and the third defines what each later one needs.
func TestGettingStarted(t *testing.T) {
	program(t, "curl", "apt install curl")
	titles, sections := shellSections(t, "getting-started.md", "deployment.md")
	if len(sections) < 6 {
		t.Fatalf("sections with commands: %q, want the setup, the fleet, the functions and at least three more", titles)
	}

	// Build into a temporary directory instead of the checkout.
	bin := filepath.Join(t.TempDir(), "bin")
	build := strings.NewReplacer("$PWD/bin", bin, "bin/", bin+"/").Replace(sections[0][0])
	path := strings.TrimSpace(runScript(t, "cd ../..\n"+build+`echo "$PATH"`, "-eu"))
	path = path[strings.LastIndexByte(path, '\n')+1:]

	pid := os.Getpid()
	t.Run(titles[1], func(t *testing.T) {
		t.Parallel()
		script := strings.ReplaceAll(strings.Join(sections[1], ""), "127.0.2.",
			fmt.Sprintf("127.%d.%d.10", 1+pid/256%254, pid%256))
		script += `echo "tokens: $(grep -c '"text":"[^"]' response)"; cat up.log fleet/logs/app-gate.log; ` +
			`echo "left: [$(ls "$TMPDIR" | grep hastate-up)]"`
		out := runScript(t, script, "-eu", "PATH="+path, "TMPDIR="+memdir.New(t))
		for _, want := range []string{
			"\ntokens: 100\n", "data: [DONE]", "has ended, and starts again", "request moved", "\nleft: []",
		} {
			if !strings.Contains(out, want) || strings.HasPrefix(out, "warning") {
				t.Fatalf("want %q, and no warning about the file:\n%s", want, out)
			}
		}
	})
	for i := 3; i < len(sections); i++ {
		t.Run(titles[i], func(t *testing.T) {
			t.Parallel()
			script := strings.Join(sections[2], "") + strings.Join(sections[i], "")
			// The page uses fixed ports, so each section gets a loopback address of its own.
			script = strings.ReplaceAll(script, "127.0.0.1", fmt.Sprintf("127.%d.%d.%d", 1+pid/256%254, pid%256, i))
			out := runScript(t, script, "-eux", "PATH="+path, "TMPDIR="+memdir.New(t))
			if !strings.Contains(out, `"object":"text_completion"`) {
				t.Errorf("no completion came back:\n%s", out)
			}
		})
	}
}

// runScript runs a Bash script, which must succeed, and returns its output.
func runScript(t *testing.T, script, options string, env ...string) string {
	t.Helper()
	const onExit = `trap 'code=$?; set +ex; [ $code = 0 ] || tail -n 5 ./*.log; kill -9 $(jobs -p) 2>/dev/null; ` +
		`exit $code' EXIT` +
		"\n"
	var out strings.Builder
	p := start(t, proc.Spec{
		Name: "script", Path: program(t, "bash", "apt install bash"),
		Args: []string{options, "-o", "pipefail", "-c", onExit + script}, Env: env, Output: &out,
	})
	select {
	case <-p.Exited():
	case <-time.After(3 * patience):
		t.Fatalf("the script did not finish:\n%s\nstopped: %v", p.Tail(), p.Stop(patience)) // SIGTERM runs the trap
	}
	if p.ExitCode() != 0 {
		t.Fatalf("exit code %d:\n%s", p.ExitCode(), out.String())
	}
	return out.String()
}
