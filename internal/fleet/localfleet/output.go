// SPDX-License-Identifier: Apache-2.0

//go:build linux

package localfleet

import (
	"regexp"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
)

// maxQuote is how much of a process's output one message quotes.
const maxQuote = 1000

// serverExit matches the line in which a node logs that its model server has exited.
var serverExit = regexp.MustCompile(`msg="the model server exited".* reason=("(?:[^"\\\n]|\\.)*")`)

// exitWatcher takes a node's output, and is called with the reason for each exit of its server.
type exitWatcher func(reason string)

// Write implements io.Writer. A node writes each line of its log at once.
func (report exitWatcher) Write(output []byte) (int, error) {
	for _, match := range serverExit.FindAllSubmatch(output, -1) {
		if reason, err := strconv.Unquote(string(match[1])); err == nil {
			report(input.Clean(reason, maxQuote))
		}
	}
	return len(output), nil
}

// lastError returns the line that says why hanode has failed, from the end of its output.
func lastError(tail string) string {
	lines := strings.Split(strings.TrimSpace(tail), "\n")
	last := len(lines) - 1
	if last > 0 && strings.HasPrefix(lines[last], "See 'hanode") {
		last--
	}
	return input.Clean(lines[last], maxQuote)
}

// varying matches what differs between two exits with the same cause: numbers, and what comes next.
var varying = regexp.MustCompile(`, \d+ times within.*|\d[\d.]*(?:m?s\b)?|; restarting.*`)

// exitCause returns what equal exits have in common.
func exitCause(reason string) string { return varying.ReplaceAllString(reason, "") }
