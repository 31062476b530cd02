// SPDX-License-Identifier: Apache-2.0

package hastate_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

func TestArchitectureListsInternalDirectories(t *testing.T) {
	page, err := os.ReadFile("ARCHITECTURE.md")
	if err != nil {
		t.Fatal(err)
	}
	var listed []string
	for _, row := range regexp.MustCompile(`(?m)^\|[^|]*(internal/\w+)[^|]*\|`).FindAllSubmatch(page, -1) {
		listed = append(listed, string(row[1]))
	}
	slices.Sort(listed)
	if found, _ := filepath.Glob("internal/[a-z]*"); !slices.Equal(listed, found) {
		t.Errorf("the package table lists %q; the directories are %q", listed, found)
	}
}
