// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/term"
)

const (
	// minWidth is the narrowest terminal that is written for, minCell what is left of a cell that
	// has to be cut.
	minWidth, minCell = 60, 9
	// gap is between two columns, indent before what belongs to the line above.
	gap, indent = 2, 4
	// shortDigest is how much of a digest tells versions apart: "sha256:" and twelve digits.
	shortDigest = 19
)

// prose is a cell of any length, the last one of its row: a reason. Where it does not fit it gets
// lines of its own.
type prose string

// table writes aligned columns for people. On a terminal they fit its width; elsewhere a record is
// one line, and nothing is cut.
type table struct{ *page }

type page struct {
	out *bytes.Buffer
	// width is that of the terminal, 0: there is none.
	width int
	// wide: everything that there is to show is wanted.
	wide bool
	// headed: rows begins with the names of the columns. Without them they are pairs of a name and
	// a value.
	headed bool
	rows   []row
}

type row struct {
	cells []string
	why   string
}

// asTerminal returns the stream as a file if it is a terminal, and nil otherwise.
func asTerminal(stream any) *os.File {
	if f, ok := stream.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		return f
	}
	return nil
}

// columnsOf is the width of a terminal, 0 if out is none.
func columnsOf(out io.Writer) int {
	f := asTerminal(out)
	if f == nil {
		return 0
	}
	width, _, err := term.GetSize(int(f.Fd()))
	if err != nil || width <= 0 {
		return 0
	}
	return max(width, minWidth)
}

func (a *app) printTable(people func(table)) error {
	t := table{&page{out: new(bytes.Buffer), width: a.columns, wide: a.format == formatWide}}
	if t.wide {
		t.width = 0
	}
	people(t)
	t.flush()
	if _, err := t.out.WriteTo(a.out); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

// head begins a table with the names of its columns.
func (t table) head(cells ...any) {
	t.flush()
	t.headed = true
	t.row(cells...)
}

// row adds a line of cells. What comes from the cluster is free text: no cell can break the table
// or send codes to the terminal.
func (t table) row(cells ...any) {
	var r row
	for _, cell := range cells {
		text := oneLine(fmt.Sprint(cell))
		if _, ok := cell.(prose); ok {
			r.why = text
			continue
		}
		text = cmp.Or(text, "-")
		r.cells = append(r.cells, text)
	}
	t.rows = append(t.rows, r)
}

// line writes text outside of the columns; it ends the table so far.
func (t table) line(format string, args ...any) {
	t.flush()
	t.write(oneLine(fmt.Sprintf(format, args...)), indent)
}

// flush writes the table so far.
func (t table) flush() {
	rows := t.rows
	headed := t.headed
	t.rows = nil
	t.headed = false
	if len(rows) == 0 {
		return
	}
	if headed {
		t.flushHeaded(rows)
		return
	}
	widths := widthsOf(rows)
	at := len(widths) - 1
	start := sum(widths[:at])
	for _, r := range rows {
		t.write(aligned(r.cells, widths), start)
	}
}

func (t table) flushHeaded(rows []row) {
	widths := widthsOf(rows)
	longest := 0
	for _, r := range rows[1:] {
		longest = max(longest, utf8.RuneCountInString(r.why))
	}
	beside := longest > 0 && (t.width == 0 || sum(widths)+max(longest, len(rows[0].why)) <= t.width)
	if t.width > 0 {
		widths = t.shrink(rows, widths)
	}
	for i, r := range rows {
		text := aligned(r.cells, widths)
		if beside {
			text += strings.Repeat(" ", sum(widths)-utf8.RuneCountInString(text))
			if r.why == "" {
				r.why = "-"
			}
			text += r.why
		}
		_, _ = fmt.Fprintln(t.out, text)
		if !beside && i > 0 && r.why != "" {
			t.write(strings.Repeat(" ", indent)+r.why, indent)
		}
	}
}

// shrink makes cells shorter until the columns fit: digests first, then the widest, in their
// middle.
func (t table) shrink(rows []row, widths []int) []int {
	for pass := 0; sum(widths)-gap > t.width; pass++ {
		widest := slices.Index(widths, slices.Max(widths))
		limit := max(minCell+gap, widths[widest]-(sum(widths)-gap-t.width))
		if pass > 0 && limit >= widths[widest] {
			break
		}
		for _, r := range rows {
			for i, cell := range r.cells {
				switch {
				case pass == 0 && isDigest.MatchString(cell):
					r.cells[i] = cell[:shortDigest] + "…"
				case pass > 0 && i == widest:
					r.cells[i] = shorten(cell, limit-gap)
				}
			}
		}
		widths = widthsOf(rows)
	}
	return widths
}

// shorten leaves the beginning and the end of a text that is longer than limit: names differ there.
func shorten(text string, limit int) string {
	runes := []rune(text)
	if len(runes) <= limit {
		return text
	}
	end := (limit - 1) / 2
	return string(runes[:limit-1-end]) + "…" + string(runes[len(runes)-end:])
}

// widthsOf are the widths of the columns, with the gap after each.
func widthsOf(rows []row) []int {
	var widths []int
	for _, r := range rows {
		for i, cell := range r.cells {
			if i == len(widths) {
				widths = append(widths, 0)
			}
			widths[i] = max(widths[i], utf8.RuneCountInString(cell)+gap)
		}
	}
	return widths
}

func sum(widths []int) int {
	all := 0
	for _, w := range widths {
		all += w
	}
	return all
}

// aligned are cells in their columns, without blanks at the end.
func aligned(cells []string, widths []int) string {
	var b strings.Builder
	for i, cell := range cells {
		b.WriteString(cell)
		if i < len(cells)-1 {
			b.WriteString(strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell)))
		}
	}
	return b.String()
}

// write writes a text in as many lines as it needs on the terminal; those after the first begin at
// column at, and the first is not broken before it. No word is broken.
func (t table) write(text string, at int) {
	runes := []rune(text)
	if at > minWidth/2 {
		at = indent
	}
	for t.width > 0 && len(runes) > t.width {
		end := t.width
		for end > at && runes[end] != ' ' {
			end--
		}
		if end == at { // a word that is longer than the line
			end = t.width + slices.Index(runes[t.width:], ' ')
			if end < t.width {
				break // the last one
			}
		}
		_, _ = fmt.Fprintln(t.out, strings.TrimRight(string(runes[:end]), " "))
		runes = []rune(strings.Repeat(" ", at) + strings.TrimLeft(string(runes[end:]), " "))
	}
	_, _ = fmt.Fprintln(t.out, string(runes))
}
