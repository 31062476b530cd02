// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/hanode/config"
)

// serviceLink is a variable that Kubernetes and Docker set for a service or container whose name
// begins with hanode.
var serviceLink = regexp.MustCompile(
	`^HANODE_(\w+_)?(SERVICE_HOST=|SERVICE_PORT(_\w+)?=|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?=|PORT=\w+://)`,
)

// unknownVariables has a line for each variable of the environment that looks like one of ours and
// sets nothing. They are no error: others choose names, too, and an environment may be written for
// a newer version.
func unknownVariables(environ []string, flags *pflag.FlagSet) []string {
	var lines []string
	known := []string{config.SecretsVariable}
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" {
			known = append(known, config.EnvName(f.Name))
		}
	})
	for _, variable := range environ {
		name, _, _ := strings.Cut(variable, "=")
		faults := buildNote != "" && strings.HasPrefix(name, "HANODE_CHAOS_")
		if !strings.HasPrefix(name, config.EnvPrefix) ||
			slices.Contains(known, name) ||
			serviceLink.MatchString(variable) ||
			faults {
			continue
		}
		line := fmt.Sprintf("warning: %s is not known and has no effect", name)
		if near := nearest(name, known); near != "" {
			line += fmt.Sprintf(": did you mean %s?", near)
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return lines
}

// nearest is the known variable that name was most likely to be; empty: none is like it.
func nearest(name string, known []string) string {
	name = strings.TrimPrefix(name, config.EnvPrefix)
	best := ""
	least := max(len(name)/2, 2) + 1
	for _, k := range known {
		other := strings.TrimPrefix(k, config.EnvPrefix)
		away := distance(name, other)
		if hasWords(name, other) || hasWords(other, name) {
			away = min(away, 2) // whole words too many, or too few
		}
		if away < least {
			best, least = k, away
		}
	}
	return best
}

// hasWords reports whether a name begins or ends with the words of another.
func hasWords(name, part string) bool {
	return part != "" && (strings.HasPrefix(name, part+"_") || strings.HasSuffix(name, "_"+part))
}

// distance is how many letters must be added, left out or changed to make b of a.
func distance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		before := row[0] // of the row above, one to the left
		row[0] = i + 1
		for j := range len(b) {
			change := before
			if a[i] != b[j] {
				change++
			}
			before = row[j+1]
			row[j+1] = min(change, row[j]+1, before+1)
		}
	}
	return row[len(b)]
}
