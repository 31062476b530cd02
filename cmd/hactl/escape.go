// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"strings"
)

var lineBreaks = strings.NewReplacer("\n", " ", "\r", " ", "\t", " ")

// oneLine escapes text that must not start a new line or column.
func oneLine(text string) string { return escape(lineBreaks.Replace(text)) }

// escaper escapes all that is written to it. Each write must consist of whole characters.
type escaper struct{ w io.Writer }

func (e escaper) Write(p []byte) (int, error) {
	if _, err := e.w.Write([]byte(escape(string(p)))); err != nil {
		return 0, err
	}
	return len(p), nil
}

// notef writes one line to standard error. A note that cannot be written fails no command.
func (a *app) notef(format string, args ...any) {
	_, _ = fmt.Fprintln(a.err, oneLine(fmt.Sprintf(format, args...)))
}
