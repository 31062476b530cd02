// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/gate/internal/dialect"
)

// maxMisses is after how many unused patterns a decoder stops making them. Events with a sequence
// number or a timestamp never match one.
const maxMisses = 16

// decoder decodes a server's events. Most differ from the previous one only in their token, and
// comparing the rest is much cheaper than parsing it again.
type decoder struct {
	// pattern is the meaning of an event with one delta, whose text was between before and after.
	pattern dialect.Event
	delta   dialect.Delta
	before  string
	after   string
	misses  int
}

func (d *decoder) decode(api *dialect.Dialect, data string) dialect.Event {
	if rest, ok := strings.CutPrefix(data, d.before); ok && d.before != "" {
		if text, ok := strings.CutSuffix(rest, d.after); ok && text != "" && !strings.ContainsFunc(text, needsEscape) {
			e := d.pattern
			d.delta.Text = text
			d.misses = 0
			e.Deltas = []dialect.Delta{d.delta}
			return e
		}
	}
	e := api.Decode(data)
	if e.Filler && len(e.Deltas) == 1 && d.misses < maxMisses {
		d.misses++
		if value := gjson.Get(data, e.Deltas[0].Path); value.Index > 0 && value.Str == e.Deltas[0].Text {
			d.delta = e.Deltas[0]
			d.pattern = e
			d.before = data[:value.Index+1]
			d.after = data[value.Index+len(value.Raw)-1:]
		}
	}
	return e
}

func needsEscape(r rune) bool { return r < ' ' || r == '"' || r == '\\' }
