// SPDX-License-Identifier: Apache-2.0

//go:build linux

package advice_test

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/status/advice"
)

func TestForFleet(t *testing.T) {
	for message, want := range map[string]string{
		"lower its --instance-weight":            "lower its instance.weight in fleet.yaml",
		"need --gate-resume always to survive":   "need 'gate.resume: always' in fleet.yaml to survive",
		"with --instance-canary-interval=-1s.":   "with 'instance.canary.interval: -1s' in fleet.yaml.",
		"within --backup-timeout (1m)":           "within node.backup.timeout in fleet.yaml (1m)",
		"give it a --group of its own":           "give it a model of its own in fleet.yaml",
		"start it with --enable-sleep-mode":      "start it with --enable-sleep-mode",
		"unrecognized arguments: --log-level 10": "unrecognized arguments: --log-level 10",
	} {
		if got := advice.ForFleet(message); got != want {
			t.Errorf("%q becomes %q, want %q", message, got, want)
		}
	}
}

// keysInFleet returns the key that each flag of "hanode run" has in the blocks of fleet.yaml.
func keysInFleet() map[string]string {
	keys := map[string]string{}
	for s := range config.NodeSettings.All() {
		key, isOfInstance := strings.CutPrefix(s.Key, "instances[].")
		switch {
		case s.Flag == "":
		case isOfInstance:
			keys[s.Flag] = "instance." + key
		case strings.HasPrefix(key, "gate."):
			keys[s.Flag] = key
		default:
			keys[s.Flag] = "node." + key
		}
	}
	return keys
}

func TestKeyOf_AgreesWithTheTableOfSettings(t *testing.T) {
	keys := keysInFleet()
	for flag, want := range keys {
		got := advice.KeyOf(flag)
		block, _, _ := strings.Cut(got, ".")
		// Any other is a key of the fleet file itself, or there is none.
		isInBlock := slices.Contains([]string{"node", "gate", "instance"}, block)
		if isInBlock && got != want {
			t.Errorf("--%s sets %s, not %s", flag, want, got)
		}
	}
	for flag := range advice.IrregularKeys {
		if keys[flag] == "" {
			t.Errorf("--%s is no flag of a node", flag)
		}
	}
}

// textsIn returns the string literals of a Go file. Those that are joined with + are one text.
// It leaves out advice that is followed by its own wording for a fleet.
func textsIn(source []byte) (texts []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile("", -1, len(source)), source, nil, 0)
	joins := false
	for {
		_, kind, literal := s.Scan()
		switch {
		case kind == token.EOF:
			return texts
		case kind == token.STRING:
			text, _ := strconv.Unquote(literal) // the file compiles
			if !joins {
				texts = append(texts, "")
			}
			texts[len(texts)-1] += text
			joins = true
		case literal == "FixInFleet" && len(texts) > 0:
			texts = texts[:len(texts)-1]
		case kind != token.ADD:
			joins = false
		}
	}
}

// No flag of hanode is left in any message of the packages that a running node is made of.
func TestForFleet_CoversEveryMessage(t *testing.T) {
	keys := keysInFleet()
	flagName := regexp.MustCompile(`(?:^|[\s('])--([a-z][a-z0-9-]*)`)
	// A fleet never gets the advice about these, because init sets them correctly.
	setByInit := []string{
		"join", "bootstrap-expect", "replica", "node-id", "data-dir", "listen", "advertise", "http-listen",
		"tls-cert", "tls-key", "tls-ca",
	}
	ofHactl := regexp.MustCompile(`(a certificate issued with|hactl session delete) --group`)

	checked := 0
	checkFile := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		for _, text := range textsIn(source) {
			if advice.ForFleet(text) != text {
				checked++
			}
			for _, match := range flagName.FindAllStringSubmatch(advice.ForFleet(text), -1) {
				isOfHanode := keys[match[1]] != "" && !ofHactl.MatchString(text)
				if isOfHanode && !slices.Contains(setByInit, match[1]) {
					t.Errorf("%s: --%s has no key in %q", path, match[1], text)
				}
			}
		}
		return err
	}
	for _, dir := range []string{
		"election", "node", "internal/api", "internal/backup", "internal/engine", "internal/gate", "internal/primary",
		"internal/reload", "internal/status/problem", "internal/cluster/discovery", "internal/cluster/member",
	} {
		if err := filepath.WalkDir(filepath.Join("../../..", dir), checkFile); err != nil {
			t.Fatal(err)
		}
	}
	if checked < 50 {
		t.Errorf("only %d messages were rewritten: has the code moved?", checked)
	}
}

// A reworded message must not lose its wording for a fleet.
func TestPhrases_AreInMessages(t *testing.T) {
	var texts []string
	collect := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") ||
			filepath.Base(filepath.Dir(path)) == "advice" {
			return err
		}
		source, err := os.ReadFile(path)
		texts = append(texts, textsIn(source)...)
		return err
	}
	for _, dir := range []string{"cmd", "election", "internal", "node"} {
		if err := filepath.WalkDir(filepath.Join("../../..", dir), collect); err != nil {
			t.Fatal(err)
		}
	}
	for _, pair := range advice.PhrasePairs {
		if !slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(text, pair[0]) }) {
			t.Errorf("no message has %q", pair[0])
		}
	}
}
