// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

var weightsDir = flag.String("weights", "",
	"directory from install_weights.sh, for TestHealthNaNWeights; empty: it is skipped")

var blameWords = regexp.MustCompile("failing|slower|wrong answers")

// cleanRun is how many answers in a row must come from the healthy server. At one a second, they
// outlast a restart of the broken one.
const cleanRun = 45

// TestHealthNaNWeights has two llama-servers with the same model, one of them with NaN in its
// weights. That one passes its health checks, and answers every prompt with one repeated token.
func TestHealthNaNWeights(t *testing.T) {
	if *llamaServerPath == "" || *weightsDir == "" {
		t.Skip("it needs llama.cpp and a real model: use make test-health")
	}
	intact := filepath.Join(*weightsDir, "model.gguf")
	files := []string{intact, withNaN(t, intact)}
	command := func(host int) []string {
		return []string{*llamaServerPath, "-m", files[host], "--threads", "1", "-c", "2048", "--metrics", "--offline"}
	}
	// Without a version, the different weights alone would keep one server out of the pool.
	model := object{"preset": "llamacpp", "model": realModel, "version": realModel + ":v1", "command": command(0)}
	f := startUpFleet(t, model, func(host int) object { return object{"command": command(host)} })
	healthy := f.hosts[0]
	broken := f.hosts[1]
	// The broken server may be caught before its first client, so the fleet may never be ready.
	f.await(t, "an answer from the healthy server", func() error {
		s := f.stream(within(t), chatStreams, "Count from one to ten.", shortAnswer, nil)
		if s.host != healthy {
			return fmt.Errorf("%+v", s)
		}
		return s.err
	})
	pid := serverPid(t, healthy, intact)

	began := time.Now()
	var lastGarbage time.Duration
	var sent, garbage, clean int
	var named string
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for clean < cleanRun {
		if lastGarbage > resultTimeout {
			t.Fatalf("the broken server is still in the pool, and has answered %d of %d requests", garbage, sent)
		}
		<-tick.C
		sent++
		s := f.stream(within(t), chatStreams, fmt.Sprintf("%d is a number. Tell a story.", sent), shortAnswer, nil)
		if s.err != nil {
			t.Errorf("request %d failed: %v", sent, s.err)
		}
		clean++
		if oneCharacter(s.text) {
			lastGarbage = time.Since(began)
			garbage++
			clean = 0
		}

		status := f.status(t)
		if blame := statusBlame(status, healthy); blame != "" {
			t.Fatalf("status blames the healthy server: %s", blame)
		}
		if blame := statusBlame(status, broken); strings.Contains(blame, "repeated token") {
			named = blame
		}
	}

	t.Logf("the broken server answered %d of %d requests, the last after %.0f s; the goal is 60 s",
		garbage, sent, lastGarbage.Seconds())
	t.Logf("status said: %s", named)
	if named == "" {
		t.Error("status never said that the broken server repeats a token")
	}
	if !lives(pid) {
		t.Error("the healthy server was restarted")
	}
}

// withNaN returns a copy of a GGUF file that has NaN at the end of its last tensor. In the real
// model that is the output norm, so every logit becomes NaN.
func withNaN(t *testing.T, path string) string {
	model, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	nan := bytes.Repeat([]byte{0xff}, 1024) // in every floating-point format
	copy(model[len(model)-len(nan):], nan)
	// With the same name, its server would be left out for its weights alone.
	damaged := filepath.Join(t.TempDir(), "damaged.gguf")
	if err := os.WriteFile(damaged, model, 0o600); err != nil {
		t.Fatal(err)
	}
	return damaged
}

// oneCharacter reports whether text only repeats its first character.
func oneCharacter(text string) bool {
	return len(text) > 1 && strings.Trim(text, text[:1]) == ""
}

// statusBlame returns the lines of `hactl status` that call a host's server failing, slow or wrong.
func statusBlame(status, host string) string {
	var found []string
	for line := range strings.Lines(status) {
		if strings.Contains(line, host) && blameWords.MatchString(line) {
			found = append(found, strings.Join(strings.Fields(line), " "))
		}
	}
	return strings.Join(found, "\n")
}
