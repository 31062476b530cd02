// SPDX-License-Identifier: Apache-2.0

package repository

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// internalLimits are those that no request of a client can meet.
var internalLimits = []string{
	"addresses to probe", "audit entries in one command", "forward_items", "items of an expiry",
	"milliseconds of a step of the age", "page of metrics, in bytes", "peers", "renewals of a batch",
	"textserver.prompt_bytes", "textserver.requests",
}

var pythonLimit = regexp.MustCompile(`(?:LimitExceeded\(message, |check_size\()"([^"]+)"`)

func TestTableOfLimitsMatchesTheCode(t *testing.T) {
	documented := documentedLimits(t)
	used := map[string]bool{}
	for _, l := range append(limitsInGo(t), limitsInPython(t)...) {
		used[l.name] = true
		cells := documented[l.name]
		switch {
		case slices.Contains(internalLimits, l.name):
		case len(cells) == 0:
			t.Errorf("%s: the table of limits in docs/reference/limits.md has no row for %q", l.where, l.name)
		case l.maximum != 0 && !slices.ContainsFunc(cells, l.statedBy):
			t.Errorf("%s: %q is %d, but the table of limits says %q", l.where, l.name, l.maximum, cells)
		}
	}
	for name := range documented {
		if !used[name] {
			t.Errorf("the table of limits has %q, which no error names", name)
		}
	}
}

// documentedLimits returns, for each name, the second cells of its rows.
func documentedLimits(t *testing.T) map[string][]string {
	t.Helper()
	limits := map[string][]string{}
	prefix := ""
	for line := range strings.Lines(prose(t, "docs/reference/limits.md")) {
		cells := strings.Split(line, "|")
		if len(cells) < 4 {
			continue
		}
		if strings.TrimSpace(cells[1]) == "Field" {
			prefix = "bytes of "
		}
		for _, span := range codeSpan.FindAllStringSubmatch(cells[1], -1) {
			limits[prefix+span[1]] = append(limits[prefix+span[1]], strings.TrimSpace(cells[2]))
		}
	}
	return limits
}

var (
	quantity = regexp.MustCompile(`(\d[\d,]*)(?: (KiB|MiB|h)\b)?`)
	units    = map[string]int64{"": 1, "KiB": 1 << 10, "MiB": 1 << 20, "h": time.Hour.Milliseconds()}
)

// statedBy reports whether a cell of the table has the limit's maximum.
func (l limit) statedBy(cell string) bool {
	return slices.ContainsFunc(quantity.FindAllStringSubmatch(cell, -1), func(match []string) bool {
		var n int64
		_, err := fmt.Sscan(strings.ReplaceAll(match[1], ",", ""), &n)
		return err == nil && n*units[match[2]] == l.maximum
	})
}

func limitsInPython(t *testing.T) (limits []limit) {
	t.Helper()
	paths, _ := filepath.Glob("python/src/hastate/*.py") // the pattern is valid
	for _, path := range paths {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range pythonLimit.FindAllSubmatch(source, -1) {
			limits = append(limits, limit{name: string(match[1]), where: path})
		}
	}
	return limits
}
