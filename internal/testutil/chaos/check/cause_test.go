// SPDX-License-Identifier: Apache-2.0

//go:build process

package check

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// A pattern that matches no message makes the judge reject correct failovers after a message is
// reworded.
func TestReasonPatternsMatchTheProduct(t *testing.T) {
	var literals []string
	quoted := regexp.MustCompile(`"(?:[^"\\\n]|\\.)*"`)
	for _, dir := range []string{
		"election", "internal/state/cause", "internal/engine/adapter", "internal/primary/holder", "internal/primary/coordinate",
	} {
		files, err := filepath.Glob(filepath.Join("../../../..", dir, "*.go"))
		if err != nil || len(files) == 0 {
			t.Fatalf("no sources in %s: %v", dir, err)
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") {
				continue
			}
			source, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			literals = append(literals, quoted.FindAllString(string(source), -1)...)
		}
	}
	messages := strings.Join(literals, "\n")
	// hostMute contains the patterns of the other faults.
	for _, pattern := range []*regexp.Regexp{modelLost, hostMute} {
		for phrase := range strings.SplitSeq(pattern.String(), "|") {
			if !strings.Contains(messages, phrase) {
				t.Errorf("no message contains %q", phrase)
			}
		}
	}
}
