// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

// examples are the files for people.
const examples = "../../examples"

// program is a program of the machine; the test is skipped without it.
func program(t *testing.T, name, from string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		// Debian has some of them only where administrators look.
		if path, err = exec.LookPath("/usr/sbin/" + name); err != nil {
			t.Skipf("%s is not installed: %s", name, from)
		}
	}
	return path
}

// TestExamples_Balancers has each balancer read its example.
func TestExamples_Balancers(t *testing.T) {
	dir, err := filepath.Abs(filepath.Join(examples, "balancers"))
	if err != nil {
		t.Fatal(err)
	}
	for _, b := range []struct {
		name, from string
		args       []string
	}{
		{"haproxy", "apt install haproxy", []string{"-c", "-f", dir + "/haproxy.cfg"}},
		{"nginx", "apt install nginx", []string{"-t", "-p", t.TempDir(), "-e", "stderr", "-c", dir + "/nginx.conf"}},
		{"envoy", "see envoyproxy.io", []string{"--mode", "validate", "-c", dir + "/envoy.yaml"}},
	} {
		t.Run(b.name, func(t *testing.T) {
			if r := runProgram(t, nil, program(t, b.name, b.from), b.args...); r.code != 0 {
				t.Fatal(r)
			}
		})
	}
}

// TestExamples_Units has systemd read each unit.
func TestExamples_Units(t *testing.T) {
	systemd := program(t, "systemd-analyze", "it comes with systemd")
	for _, unit := range found(t, "*/*.service") {
		r := runProgram(t, nil, systemd, "verify", unit)
		for line := range strings.SplitSeq(r.stderr+r.stdout, "\n") {
			if strings.HasPrefix(line, filepath.Base(unit)) &&
				!strings.Contains(line, "/usr/bin/hanode is not executable") {
				t.Errorf("%s: %s", unit, line)
			}
		}
	}
}

// TestExamples_Flags checks what the examples give to `hanode run` against the program.
func TestExamples_Flags(t *testing.T) {
	help := runProgram(t, nil, hanodePath, "run", "-h")
	known := func(flag string) bool {
		return regexp.MustCompile(`--` + regexp.QuoteMeta(flag) + `\b`).MatchString(help.stdout)
	}
	checked := 0
	check := func(where, flag string) {
		checked++
		if !known(flag) {
			t.Errorf("%s: hanode run has no flag --%s", where, flag)
		}
	}
	for _, unit := range found(t, "*/*.service") {
		flags, _ := unitCommand(t, unit)
		for _, m := range regexp.MustCompile(`--([a-z-]+)`).FindAllStringSubmatch(strings.Join(flags, " "), -1) {
			check(unit, m[1])
		}
	}
	for _, file := range found(t, "*/compose.yaml") {
		flags, _ := composeCommand(t, file)
		for _, arg := range flags {
			flag, _, _ := strings.Cut(strings.TrimPrefix(arg, "--"), "=")
			check(file, flag)
		}
	}
	for _, m := range regexp.MustCompile(`(?m)^HANODE_([A-Z_]+)=`).FindAllStringSubmatch(
		read(t, filepath.Join(examples, "node.env.sample")),
		-1,
	) {
		check("node.env.sample", strings.ReplaceAll(strings.ToLower(m[1]), "_", "-"))
	}
	if checked < 30 { // the patterns above no longer fit the files
		t.Fatalf("only %d flags were found in the examples", checked)
	}
}

// unitCommand is what a unit gives to `hanode run`, and the command of the model server.
func unitCommand(t *testing.T, unit string) (flags, command []string) {
	t.Helper()
	_, line, _ := strings.Cut(read(t, unit), "hanode run ")
	line, _, _ = strings.Cut(strings.ReplaceAll(line, "\\\n", " "), "\n")
	words := strings.Fields(line)
	i := slices.Index(words, "--")
	if i < 0 {
		t.Fatalf("%s: %q is not FLAGS -- COMMAND", unit, words)
	}
	return words[:i], words[i+1:]
}

// composeCommand is the same of a compose file.
func composeCommand(t *testing.T, file string) (flags, command []string) {
	t.Helper()
	var compose struct {
		Services map[string]struct{ Entrypoint, Command []string }
	}
	if err := yaml.Unmarshal([]byte(read(t, file)), &compose); err != nil || len(compose.Services) != 1 {
		t.Fatalf("%s: %v, %d services", file, err, len(compose.Services))
	}
	for _, s := range compose.Services {
		n := len(s.Entrypoint)
		if n < 3 || s.Entrypoint[1] != "run" || s.Entrypoint[n-1] != "--" || len(s.Command) == 0 {
			t.Fatalf("%s: %q %q is not hanode run FLAGS -- COMMAND", file, s.Entrypoint, s.Command)
		}
		flags, command = s.Entrypoint[2:n-1], s.Command
	}
	return flags, command
}

// TestExamples_AreWhole has hanode read each example with the settings of node.env.sample: it gets
// as far as the data folder, which it is not given. The unit and the compose file of a server say
// the same.
func TestExamples_AreWhole(t *testing.T) {
	ca := newAuthority(t)
	cert, key := ca.issue("n1")
	keys := filepath.Join(t.TempDir(), "api-keys")
	if err := os.WriteFile(keys, []byte("app: key-of-the-test-client\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	env := strings.NewReplacer(
		"/etc/hanode/api-keys",
		keys,
		"10.0.0.1:7001\n",
		"127.0.0.1:7001\n",
		"/etc/hanode/gate.pem",
		cert,
		"/etc/hanode/gate.key",
		key,
		"/etc/hanode/node.pem",
		cert,
		"/etc/hanode/node.key",
		key,
		"/etc/hanode/ca.pem",
		ca.file,
	).Replace(
		read(t, filepath.Join(examples, "node.env.sample")),
	)
	variables := regexp.MustCompile(`(?m)^HANODE_.*$`).FindAllString(env, -1)
	for _, unit := range found(t, "*/*.service") {
		flags, command := unitCommand(t, unit)
		same := func(words []string) string { return strings.ReplaceAll(strings.Join(words, " "), "=", " ") }
		inCompose, itsCommand := composeCommand(t, filepath.Join(filepath.Dir(unit), "compose.yaml"))
		itsCommand[0] = filepath.Base(itsCommand[0])
		if same(flags) != same(inCompose) || same(command) != same(itsCommand) {
			t.Errorf("%s: %q %q, in the compose file %q %q", unit, flags, command, inCompose, itsCommand)
		}
		if all := same(command); !strings.Contains(all, "127.0.0.1") || strings.Contains(all, "0.0.0.0") {
			t.Errorf("%s: clients can pass by the gate: %q", unit, command)
		}
		if !slices.Contains(flags, "--gate-listen") {
			t.Errorf("%s has no gate", unit)
		}
		args := append(append([]string{"run"}, flags...), "--data-dir", cert, "--", enginePath)
		r := runProgram(t, variables, hanodePath, args...)
		if r.code != exitFailed || strings.Contains(r.stderr, "warning") || !strings.Contains(r.stderr, cert) {
			t.Errorf("%s: %v", unit, r)
		}
	}
}

// found are the example files that match a pattern, with their whole paths.
func found(t *testing.T, pattern string) []string {
	t.Helper()
	dir, err := filepath.Abs(examples)
	if err != nil {
		t.Fatal(err)
	}
	files, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(files) < 3 {
		t.Fatalf("%s: %q, %v", pattern, files, err)
	}
	return files
}

func read(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(fmt.Errorf("read the example: %w", err))
	}
	return string(text)
}
