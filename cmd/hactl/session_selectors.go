// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// selectorFlags are the ways to say what a purge deletes.
type selectorFlags struct {
	// labels are one selector together.
	labels    []string
	selectors []string
	files     []string
}

// readSelectors returns the selectors that the flags give.
func (a *app) readSelectors(flags selectorFlags) (all []*pb.PurgeSelector, err error) {
	if len(flags.labels) > 0 {
		if len(flags.selectors)+len(flags.files) > 0 {
			return nil, usagef(
				"--label cannot be used with --selector or --selectors-from: put its labels into each selector",
			)
		}
		labels, err := parseSelector(flags.labels)
		return []*pb.PurgeSelector{{Selector: labels}}, err
	}
	for _, text := range flags.selectors {
		labels, err := parseSelector([]string{text})
		if err != nil {
			return nil, err
		}
		all = append(all, &pb.PurgeSelector{Selector: labels})
	}
	for _, path := range flags.files {
		selectors, err := a.readSelectorFile(path)
		if err != nil {
			return nil, usagef("--selectors-from %s: %w", path, err)
		}
		all = append(all, selectors...)
	}
	return all, nil
}

// doubtfulSelector matches a line with spaces around a key or a value, quotes, a further column, a
// comment, a second label without a comma, or an invisible character. Taken literally it would match
// nothing, which looks like a successful erasure.
var doubtfulSelector = regexp.MustCompile(
	`\s[=,#]|[=,]\s|["\t\r;]|^'|='|,$|^[^=]*=$|=[^,]*[\s&|][^,]*=[^=,]|[\x{a0}\x{200b}\x{feff}]`,
)

func (a *app) readSelectorFile(path string) (all []*pb.PurgeSelector, err error) {
	file, err := a.openInput(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }() // only read from

	lines := bufio.NewScanner(input.TextReader(file))
	for number := 1; lines.Scan(); number++ {
		line := strings.TrimSpace(lines.Text())
		switch {
		case line == "" || strings.HasPrefix(line, "#"):
			continue
		case len(all) == hastate.MaxPurgeSelectors:
			return nil, fmt.Errorf("it has more than %d selectors: split it", hastate.MaxPurgeSelectors)
		case doubtfulSelector.MatchString(line) || !utf8.ValidString(line):
			return nil, fmt.Errorf("line %d is %.80q: write key=value,key=value in UTF-8 and nothing else, "+
				"or give such a label with --selector", number, line)
		}
		labels, err := parseSelector([]string{line})
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", number, err)
		}
		all = append(all, &pb.PurgeSelector{Selector: labels})
	}
	if len(all) == 0 {
		return nil, cmp.Or(lines.Err(), errors.New("it has no selector"))
	}
	return all, lines.Err()
}

// openInput opens a file, or standard input for "-".
func (a *app) openInput(path string) (io.ReadCloser, error) {
	if path == standardStream {
		return io.NopCloser(a.in), nil
	}
	return os.Open(path)
}

// parseSelector reads --label values with the parser of "session put", so that the same text means
// the same labels. A selector that no session can match would look like a successful erasure.
func parseSelector(values []string) ([]string, error) {
	var selector []string
	seen := map[string]bool{}
	for _, text := range values {
		var flags pflag.FlagSet
		labels := flags.StringToString("label", nil, "")
		if err := flags.Lookup("label").Value.Set(text); err != nil {
			return nil, usageError{err}
		}
		for _, key := range slices.Sorted(maps.Keys(*labels)) {
			// The parser keeps only the last value of a key.
			repeated := strings.Count(","+text, ","+key+"=") > 1
			if seen[key] || repeated {
				return nil, usagef("the key %q is named twice, but a session must have all the labels: "+
					"use one selector for each value",
					key)
			}
			seen[key] = true
			selector = append(selector, key+"="+(*labels)[key])
		}
	}
	if len(selector) == 0 {
		return nil, usagef("a selector needs a label")
	}
	return selector, nil
}
