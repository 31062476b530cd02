// SPDX-License-Identifier: Apache-2.0

package hastate_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	codeBlock    = regexp.MustCompile("(?s)```.*?```")
	markdownLink = regexp.MustCompile(`\]\(([^):#\s]*)(?:#([^)]*))?\)`) // not a URL, which has a colon
	heading      = regexp.MustCompile(`(?m)^#+ (.*)$`)
	notInAnchor  = regexp.MustCompile(`[^\w -]`)
)

func prose(t *testing.T, path string) string {
	t.Helper()
	page, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return codeBlock.ReplaceAllString(string(page), "")
}

func anchors(page string) (all []string) {
	for _, m := range heading.FindAllStringSubmatch(page, -1) {
		all = append(all, strings.ReplaceAll(notInAnchor.ReplaceAllString(strings.ToLower(m[1]), ""), " ", "-"))
	}
	return all
}

func TestManualHasNoBrokenLinksOrOrphans(t *testing.T) {
	var pages []string
	for _, pattern := range []string{
		"README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "CHANGELOG.md", "docs/*.md", "docs/*/*.md",
	} {
		found, _ := filepath.Glob(pattern)
		pages = append(pages, found...)
	}
	linked := map[string]bool{"README.md": true}
	for _, page := range pages {
		for _, m := range markdownLink.FindAllStringSubmatch(prose(t, page), -1) {
			target := page
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(page), m[1])
				linked[target] = true
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: %v", page, err)
			} else if m[2] != "" &&
				strings.HasSuffix(target, ".md") &&
				!slices.Contains(anchors(prose(t, target)), m[2]) {
				t.Errorf("%s: %s has no heading #%s", page, target, m[2])
			}
		}
	}
	for _, page := range pages {
		if !linked[page] && filepath.Dir(page) != "docs/adr" {
			t.Errorf("no page links to %s", page)
		}
	}
}

func TestIndexListsEveryPage(t *testing.T) {
	index := prose(t, "docs/README.md")
	for _, dir := range []string{"docs", "docs/recipes", "docs/reference", "docs/testing"} {
		pages, _ := filepath.Glob(dir + "/*.md")
		for _, page := range pages {
			name := strings.TrimPrefix(page, "docs/")
			if name != "README.md" && !strings.Contains(index, "]("+name+")") {
				t.Errorf("docs/README.md does not list %s", name)
			}
		}
	}
}
