// SPDX-License-Identifier: Apache-2.0

package child

import (
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/serverlog"
)

const (
	// tailBytes is how much output is kept at least. Stack traces are long.
	tailBytes = 128 << 10
	// tailLines is how many lines count as the last ones.
	tailLines = 15
	// maxTailLine is where a line is cut, in bytes.
	maxTailLine = 400
	// errorLead is how long before its last output a server may have reported the error that ends it.
	errorLead = 30 * time.Second
)

// tail keeps the end of the server's output.
type tail struct {
	mu  sync.Mutex
	buf []byte
	// recent has the size of the output of each second within errorLead of the last write.
	recent []outputSecond
}

type outputSecond struct {
	began time.Time
	bytes int
}

func (t *tail) Write(p []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buf = append(t.buf, p...)
	if len(t.buf) > 2*tailBytes {
		t.buf = t.buf[:copy(t.buf, t.buf[len(t.buf)-tailBytes:])]
	}

	if len(t.recent) == 0 || time.Since(t.recent[len(t.recent)-1].began) >= time.Second {
		t.recent = slices.DeleteFunc(t.recent, func(s outputSecond) bool { return time.Since(s.began) > errorLead })
		t.recent = append(t.recent, outputSecond{began: time.Now()})
	}
	t.recent[len(t.recent)-1].bytes += len(p)
	return len(p), nil
}

func (t *tail) reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buf = nil
	t.recent = nil
}

// read returns the output, and the part of it that was written within errorLead of its end.
func (t *tail) read() (all, recent string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	size := 0
	for _, s := range t.recent {
		size += s.bytes
	}
	all = string(t.buf)
	return all, all[max(0, len(all)-size):]
}

func (t *tail) lines() []string {
	all, _ := t.read()
	return splitOutput(all)
}

// excerpt returns the last lines, after the recent errors that came before them.
func (t *tail) excerpt() []string {
	all, recent := t.read()
	lines := splitOutput(recent)
	if len(lines) < tailLines {
		lines = lastLines(splitOutput(all))
	}
	return serverlog.Excerpt(lines, tailLines)
}

func lastLines(lines []string) []string { return lines[max(0, len(lines)-tailLines):] }

var terminalColor = regexp.MustCompile(`\x1b\[[0-9;]*[A-Za-z]`)

// splitOutput returns the lines that are not blank, without control characters. Each update of a
// progress bar is a line.
func splitOutput(text string) (lines []string) {
	for line := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == '\n' || r == '\r' }) {
		line = shortened(strings.TrimRight(terminalColor.ReplaceAllString(line, ""), " "))
		line = strings.TrimRight(input.Clean(line, maxTailLine), " ")
		if line != "" && !isProbeLog([]byte(line)) {
			lines = append(lines, strings.Clone(line)) // it must not keep all of text in memory
		}
	}
	return lines
}

// shortened leaves out the middle of a long line, because a structured log may end with its message.
func shortened(line string) string {
	const gap = " [...] "
	const half = (maxTailLine - len(gap)) / 2
	if len(line) <= maxTailLine {
		return line
	}
	return line[:half] + gap + line[len(line)-half:]
}
