// SPDX-License-Identifier: Apache-2.0

package repository

import (
	"io/fs"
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
	// namedPage matches a page's path in a source file, alone, relative or in a URL of this project.
	namedPage = regexp.MustCompile(
		`(?:[^\w/]|\.\./|/blob/main/)((?:docs|contributing)/[\w/-]+(?:\.md)?)(?:#([\w-]+))?`,
	)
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
		"*.md", "docs/*.md", "docs/*/*.md", "contributing/*.md", "contributing/*/*.md", "examples/README.md",
		"python/README.md",
	} {
		found, _ := filepath.Glob(pattern)
		pages = append(pages, found...)
	}
	linked := map[string]bool{"README.md": true, "examples/README.md": true, "python/README.md": true}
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
		if !linked[page] && filepath.Dir(page) != "contributing/adr" {
			t.Errorf("no page links to %s", page)
		}
	}
}

func TestIndexListsEveryPage(t *testing.T) {
	index := prose(t, "docs/README.md")
	for _, dir := range []string{"docs", "docs/recipes", "docs/reference"} {
		pages, _ := filepath.Glob(dir + "/*.md")
		for _, page := range pages {
			name := strings.TrimPrefix(page, "docs/")
			if name != "README.md" && !strings.Contains(index, "]("+name+")") {
				t.Errorf("docs/README.md does not list %s", name)
			}
		}
	}
}

// TestSourcesNameExistingPages checks the pages and anchors in messages, alerts, units and comments.
func TestSourcesNameExistingPages(t *testing.T) {
	named := 0
	for _, path := range sourceFiles(t) {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range namedPage.FindAllStringSubmatch(string(source), -1) {
			named++
			page, anchor := m[1], m[2]
			pattern := page
			if strings.HasPrefix(page, "contributing/adr/") {
				pattern += "*" // a record may be named by its number alone
			}
			if found, _ := filepath.Glob(pattern); len(found) == 0 {
				t.Errorf("%s names %s, which does not exist", path, page)
			} else if anchor != "" && !slices.Contains(anchors(prose(t, page)), anchor) {
				t.Errorf("%s: %s has no heading #%s", path, page, anchor)
			}
		}
	}
	if named == 0 {
		t.Error("no source file names a page")
	}
}

// sourceFiles returns the files that may name a page. The recorded releases in testdata name theirs.
func sourceFiles(t *testing.T) (all []string) {
	t.Helper()
	skipped := []string{".git", ".venv", "bin", "dist", "node_modules", "testdata"}
	extensions := []string{
		"", ".go", ".html", ".js", ".json", ".mk", ".proto", ".py", ".sample", ".service", ".sh", ".tpl", ".txt",
		".yaml",
	}
	err := filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains(skipped, entry.Name()):
			return filepath.SkipDir
		case entry.Type().IsRegular() && slices.Contains(extensions, filepath.Ext(path)):
			all = append(all, path)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}
