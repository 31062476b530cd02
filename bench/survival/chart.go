// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"bytes"
	"fmt"
)

// The chart's layout, in pixels.
const (
	chartLeft, chartTop        = 150, 86
	panelWidth                 = 330
	longestBar                 = 270
	barPitch, rowGap           = 14, 14
	legendPitch, legendColumns = 165, 4
)

// Chart draws the totals as SVG: a row for each fault, with failed requests and the longest pause side by side.
func (all Results) Chart() []byte {
	var b bytes.Buffer
	text := func(x, y int, attributes, content string) {
		fmt.Fprintf(&b, `<text x="%d" y="%d" %s>%s</text>`+"\n", x, y, attributes, content)
	}
	rect := func(x, y, width, height int, color string) {
		fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%d" height="%d" fill="%s"/>`+"\n", x, y, width, height, color)
	}
	const bold, small = `font-weight="bold"`, `font-size="11"`
	setups := all.setups()
	rows, rowHeight := all.rows(), len(setups)*barPitch+rowGap
	width, height := chartLeft+2*panelWidth, chartTop+len(rows)*rowHeight
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" font-family="sans-serif" font-size="13">`+"\n", width, height)
	fmt.Fprintln(&b, "<title>Failed requests and the longest pause during faults. Shorter bars are better.</title>")
	rect(0, 0, width, height, "white") // for dark themes
	for i, s := range setups {
		x, y := chartLeft+i%legendColumns*legendPitch, 12+i/legendColumns*20
		rect(x, y, 12, 12, s.color)
		text(x+18, y+11, "", s.title)
	}
	for i, row := range rows {
		y := chartTop + i*rowHeight
		rect(10, y-rowGap/2-1, width-20, 1, "#dddddd")
		text(10, y+24, bold, row[0].faultTitle())
		text(10, y+40, small, fmt.Sprint(row[0].Requests, " requests"))
	}
	for column, panel := range []struct {
		title, format string
		value         func(Result) float64
	}{
		{"Failed requests", "%.0f", func(r Result) float64 { return float64(r.Failed) }},
		{"Longest pause in a stream", "%.1f s", func(r Result) float64 { return r.PauseMs / 1000 }},
	} {
		x, largest := chartLeft+column*panelWidth, 1.0
		for _, r := range all.Totals() {
			largest = max(largest, panel.value(r))
		}
		text(x, chartTop-16, bold, panel.title)
		for i, row := range rows {
			for j, r := range row {
				y, length := chartTop+i*rowHeight+j*barPitch, max(2, int(longestBar*panel.value(r)/largest))
				rect(x, y, length, barPitch-2, setups[j].color)
				text(x+length+5, y+10, small, fmt.Sprintf(panel.format, panel.value(r)))
			}
		}
	}
	fmt.Fprintln(&b, "</svg>")
	return b.Bytes()
}
