// SPDX-License-Identifier: Apache-2.0

package simulation

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

var classes = []string{withoutFaults, withFaults, withSpares}

// scorecard has the samples of each class and of each situation, by its name.
type scorecard map[string]*section

type section struct {
	seeds  int
	gated  samples
	direct samples
}

// score is the value of a figure through gates, and directly.
type score struct {
	gated  float64
	direct float64
}

// add records a seed.
func (card scorecard) add(of situation, gated, direct samples) {
	for _, name := range []string{of.class, of.name} {
		if card[name] == nil {
			card[name] = &section{gated: samples{}, direct: samples{}}
		}
		card[name].seeds++
		for subject, values := range gated {
			card[name].gated.add(subject, values...)
		}
		for subject, values := range direct {
			card[name].direct.add(subject, values...)
		}
	}
}

func (sec *section) score(f figure) score { return score{f.of(sec.gated), f.of(sec.direct)} }

// format returns some sections as Markdown. It leaves out the lines that have only zeros.
func (card scorecard) format(names []string) string {
	var text strings.Builder
	for _, name := range names {
		sec := card[name]
		if sec == nil {
			continue
		}
		fmt.Fprintf(&text, "\n## %s\n\n", name)
		const row = "| %-52s | %9s | %9s | %6s |\n"
		fmt.Fprintf(&text, row, fmt.Sprint(sec.seeds, " seeds"), "Gates", "Direct", "Ratio")
		fmt.Fprintf(&text, row, ":--", "--:", "--:", "--:")
		for _, f := range figures {
			if got := sec.score(f); got != (score{}) {
				fmt.Fprintf(&text, row, f, formatValue(got.gated), formatValue(got.direct), got.ratio())
			}
		}
		for _, f := range invariantFigures() {
			if seeds := sec.score(f).gated; seeds > 0 {
				fmt.Fprintf(&text, row, "**"+f.subject+"**", formatValue(seeds), "", "")
			}
		}
	}
	return text.String()
}

func formatValue(value float64) string {
	if value >= 100 {
		return fmt.Sprintf("%.0f", value)
	}
	return strconv.FormatFloat(value, 'g', 3, 64)
}

func (sc score) ratio() string {
	if sc.direct == 0 {
		return ""
	}
	return fmt.Sprintf("%.3f", sc.gated/sc.direct)
}

// parseScorecard reads what format has written. It returns the scores by section and figure.
func parseScorecard(text string) (map[string]map[string]score, error) {
	sections := map[string]map[string]score{}
	var current map[string]score
	for line := range strings.Lines(text) {
		if name, isHeading := strings.CutPrefix(line, "## "); isHeading {
			current = map[string]score{}
			sections[strings.TrimSpace(name)] = current
		}
		cells := strings.Split(line, "|")
		for i := range cells {
			cells[i] = strings.Trim(cells[i], " *")
		}
		if current == nil || len(cells) < 4 || slices.Contains([]string{"Gates", "--:"}, cells[2]) {
			continue
		}

		var got score
		if _, err := fmt.Sscan(cells[2]+" "+cells[3]+" 0", &got.gated, &got.direct); err != nil {
			return nil, fmt.Errorf("line %q: %w", line, err)
		}
		current[cells[1]] = got
	}
	return sections, nil
}
