// SPDX-License-Identifier: Apache-2.0

package child

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/hastate/hastate/internal/base/input"
)

// A server's output may hold a prompt, so it never becomes part of a reason: those reach the Raft
// log, every role and the gates' clients. It goes to the server's history, which guards it, and to
// the host's own operator, in the node's log and in Startup.

// maxCause is how much of a line the node's log quotes.
const maxCause = 160

// noteCrash records an exit that was not ordered. It returns what the output says about a failed
// start, in parentheses after a space, or "".
func (c *Child) noteCrash(how *EndedError) (quote string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.startFailed = c.upLife != c.state.Life

	lines := c.tail.lines()
	output := c.tail.excerpt()
	// A rank of SGLang kills itself after an error.
	explainsExit := how.Code != 128+int(syscall.SIGKILL) || c.isHead() && !c.state.condemned
	if worker := c.firstExit(); worker != nil {
		how.Reason = worker.String() + ": " + worker.state.GetExit()
		output = worker.state.GetOutput()
		lines = output
		explainsExit = true
	} else if c.isHead() && !c.state.condemned {
		how.Reason = "rank 0: " + how.Reason
	}
	c.history.Crashed(how.Reason, output, !c.startFailed)

	// An adopted server says nothing about this process's configuration.
	if c.state.adopted {
		return ""
	}
	if c.startFailed && explainsExit && len(lines) > 0 {
		quote = " (" + input.Clean(cmp.Or(exceptionIn(lines), errorIn(lastLines(lines))), maxCause) + ")"
	}
	c.startup.Failure = how.Reason + quote
	c.startup.Output = output
	return quote
}

var (
	exception = regexp.MustCompile(`\b[\w.]+(?:Error|Exception): .*`)
	errorWord = regexp.MustCompile(`(?i)\b(?:error|failed|fatal|cannot|unable)\b`)
)

// exceptionIn returns the Python exception that ended the output. vLLM's last one only refers to an
// earlier one.
func exceptionIn(lines []string) string {
	if !slices.ContainsFunc(lastLines(lines), exception.MatchString) {
		return ""
	}
	for _, line := range slices.Backward(lines) {
		if text := exception.FindString(line); text != "" && !strings.Contains(text, "root cause above") {
			return text
		}
	}
	return ""
}

// errorIn returns the first line that reports an error, since the others follow from it, or else
// the last line.
func errorIn(lines []string) string {
	if len(lines) == 0 {
		return ""
	}
	if i := slices.IndexFunc(lines, errorWord.MatchString); i >= 0 {
		return lines[i]
	}
	return lines[len(lines)-1]
}
