// SPDX-License-Identifier: Apache-2.0

package demo

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"time"
	"unicode"
)

// textWidth is the column after which generated text wraps.
const textWidth = 70

// timeline prints the generated text and the events, each as it happens.
type timeline struct {
	mu  sync.Mutex // guards all below
	out io.Writer
	// zero is the time of the first fault.
	zero time.Time
	// column is the length of the unfinished line of text.
	column int
}

// say prints a line.
func (t *timeline) say(format string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.endText()
	fmt.Fprintf(t.out, format+"\n", args...)
}

// fault announces a fault. Times count from the first one.
func (t *timeline) fault(format string, args ...any) {
	t.mu.Lock()
	if t.zero.IsZero() {
		t.zero = time.Now()
	}
	t.mu.Unlock()
	t.event(format, args...)
}

// event prints an event with its time, unless it precedes the first fault.
func (t *timeline) event(format string, args ...any) {
	if zero := t.faultedAt(); !zero.IsZero() {
		t.say("%+7d ms  %s", time.Since(zero).Milliseconds(), fmt.Sprintf(format, args...))
	}
}

// faultedAt returns the time of the first fault, or the zero time before it.
func (t *timeline) faultedAt() time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.zero
}

// token prints a piece of generated text.
func (t *timeline) token(text string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, r := range text {
		if unicode.IsControl(r) || r == ' ' && t.column >= textWidth {
			t.endText()
			continue
		}
		if t.column == 0 {
			if r == ' ' {
				continue
			}
			fmt.Fprint(t.out, strings.Repeat(" ", 12), "> ")
		}
		fmt.Fprint(t.out, string(r))
		t.column++
	}
}

// endText ends the line of text, if there is one. mu must be held.
func (t *timeline) endText() {
	if t.column > 0 {
		fmt.Fprintln(t.out)
		t.column = 0
	}
}
