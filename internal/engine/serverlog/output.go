// SPDX-License-Identifier: Apache-2.0

package serverlog

import (
	"cmp"
	"regexp"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// gap stands for lines that an excerpt leaves out.
	gap = "[...]"
	// earlierErrors is how many lines an excerpt takes from before the last ones.
	earlierErrors = 3
	// statusLines is how many of a crash's last lines status has.
	statusLines = 3
	// crashesWithOutput is how many of a server's crashes keep their output.
	crashesWithOutput = 5
)

var (
	// errorText matches the message in a line that reports an error, without a prefix such as the time:
	// an exception, a Go panic or signal, or a failure of a C program.
	errorText = regexp.MustCompile(
		`(?:\w(?:Error|Exception)|\berror(?: \w+)*|\bpanic|^SIG[A-Z]+): .*|(?:ASSERT\(|Assertion |out of memory).*`)
	// rustPanic matches the line before the message of a panic in Rust.
	rustPanic = regexp.MustCompile(`panicked at .*`)
	// consequence matches vLLM's errors that only refer to an earlier one.
	consequence = regexp.MustCompile(`root cause above|for the root cause`)
)

// Excerpt returns the last lines of a server's output. Before them, it puts the nearest earlier
// lines that report an error, because a stack trace or a shutdown often follows the cause.
func Excerpt(lines []string, last int) []string {
	next := max(0, len(lines)-last)
	excerpt := slices.Clone(lines[next:])

	seen := map[string]bool{"": true}
	for i := next; i < len(lines); i++ {
		seen[errorIn(lines, i)] = true
	}
	for i, added := next-1, 0; i >= 0 && added < earlierErrors; i-- {
		text := errorIn(lines, i)
		if seen[text] || consequence.MatchString(text) {
			continue
		}
		if i+1 < next {
			excerpt = slices.Insert(excerpt, 0, gap)
		}
		excerpt = slices.Insert(excerpt, 0, lines[i])
		seen[text] = true
		next = i
		added++
	}
	return excerpt
}

// errorIn returns the error that one of the lines reports, or "".
func errorIn(lines []string, i int) string {
	if i > 0 && rustPanic.MatchString(lines[i-1]) && lines[i] != gap {
		return lines[i]
	}
	return cmp.Or(errorText.FindString(lines[i]), rustPanic.FindString(lines[i]))
}

// forgetOldOutput bounds the output in events, which has the oldest first.
func forgetOldOutput(events []Event) {
	kept := 0
	for i := range slices.Backward(events) {
		if len(events[i].Output) > 0 {
			kept++
		}
		if kept > crashesWithOutput {
			events[i].Output = nil
		}
	}
}

// Withhold removes an event's output, and notes that there is some. event may be nil.
func Withhold(event *pb.ServerEvent) {
	if len(event.GetOutput()) > 0 {
		event.Output = nil
		event.OutputWithheld = true
	}
}
