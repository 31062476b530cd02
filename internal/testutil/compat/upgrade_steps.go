// SPDX-License-Identifier: Apache-2.0

package compat

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// maxUpgradeSteps bounds the refusals of one command, such as one for each model of a file.
const maxUpgradeSteps = 10

// breakingChange matches the refusals that are new in this release.
var breakingChange = regexp.MustCompile(
	`it stores sessions|its ranks open ports|the model server needs a certificate of its own`)

// runWithUpgradeSteps runs a command. While it is refused with one of the lines of the upgrade notes,
// it adds that line and runs it again.
func runWithUpgradeSteps(t *testing.T, run runFunc, args []string) (code int, stderr string) {
	t.Helper()
	for range maxUpgradeSteps {
		code, _, stderr = run(args...)
		switch {
		case code == 0:
			return code, stderr
		case strings.Contains(stderr, `"open: true"`):
			t.Setenv("HANODE_GATE_OPEN", "true")
		case strings.Contains(stderr, `"unencrypted: true"`):
			t.Setenv("HANODE_BACKUP_UNENCRYPTED", "true")
		case strings.Contains(stderr, "add 'HASTATE_TLS_CERT='"):
			t.Setenv("HASTATE_TLS_CERT", "")
		case strings.Contains(stderr, "add --allow-exposed-server"):
			args = slices.Insert(args, 1, "--allow-exposed-server")
		case strings.Contains(stderr, `"allow_exposed: true"`):
			editRefusedFile(t, stderr, addModelKey("allow_exposed: true"))
		case strings.Contains(stderr, `"trusted_network: true"`):
			editRefusedFile(t, stderr, addModelKey("trusted_network: true"))
		case strings.Contains(stderr, `"backup_to: none"`):
			editRefusedFile(t, stderr, func(lines []string, _ int) []string { return append(lines, "backup_to: none") })
		case strings.Contains(stderr, "the server's command: {gpu} needs gpus"):
			args = moveFlagsToFile(t, args, "gpus: [0]")
		case strings.Contains(stderr, "the server's command: {name}, {version} and {digest} need"):
			args = moveFlagsToFile(t, args, "version: m:v1")
		default:
			return code, stderr
		}
	}
	return code, stderr
}

// moveFlagsToFile writes the fleet.yaml that the flags of "hactl init" stand for, with one more key for
// its model. It returns the arguments for that file.
func moveFlagsToFile(t *testing.T, args []string, key string) []string {
	t.Helper()
	flag := func(name string) string { return args[slices.Index(args, name)+1] }
	command := strings.Join(args[slices.Index(args, "--")+1:], " ")
	text := fmt.Sprintf("hosts: [%s]\nwitness: %s\nmodels: {default: {preset: %s, command: %q, %s}}\n",
		flag("--hosts"), flag("--witness"), flag("--preset"), command, key)
	must(t, os.MkdirAll(flag("--dir"), 0o700))
	must(t, os.WriteFile(filepath.Join(flag("--dir"), "fleet.yaml"), []byte(text), 0o600))
	return []string{"init", "--dir", flag("--dir")}
}

// addModelKey returns an edit that adds a key before the command in a line, whose mapping may have
// either style.
func addModelKey(key string) func(lines []string, at int) []string {
	return func(lines []string, at int) []string {
		before, command, _ := strings.Cut(lines[at], "command:")
		separator := ", "
		if strings.TrimSpace(before) == "" {
			separator = "\n" + before
		}
		lines[at] = before + key + separator + "command:" + command
		return lines
	}
}

var refusedLine = regexp.MustCompile(`(\S*fleet\.yaml): line (\d+):`)

// editRefusedFile changes the file that a refusal names. at is the index of the refused line.
func editRefusedFile(t *testing.T, refusal string, edit func(lines []string, at int) []string) {
	t.Helper()
	match := refusedLine.FindStringSubmatch(refusal)
	if match == nil {
		t.Fatalf("the refusal names no line: %s", refusal)
	}
	number, err := strconv.Atoi(match[2])
	must(t, err)
	text, err := os.ReadFile(match[1])
	must(t, err)
	lines := edit(strings.Split(string(text), "\n"), number-1)
	must(t, os.WriteFile(match[1], []byte(strings.Join(lines, "\n")), 0o600))
}
