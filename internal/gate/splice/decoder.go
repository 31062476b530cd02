// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/dialect"
)

// maxMisses is after how many unused patterns a decoder stops making them. Events with a sequence
// number or a timestamp never match one.
const maxMisses = 16

// decoder decodes a server's events. Most differ from the previous one only in their token, and
// comparing the rest is much cheaper than parsing it again.
type decoder struct {
	// pattern is an earlier event with one delta.
	pattern dialect.Event
	delta   dialect.Delta
	// before is that event's data up to the delta's text, or "" if there is no pattern yet.
	before string
	// after is its data from the end of that text.
	after string
	// misses counts the attempts to make a pattern since one last matched.
	misses int
}

// decode returns the meaning of an event's data.
func (d *decoder) decode(api *dialect.Dialect, data string) dialect.Event {
	if text, ok := d.match(data); ok {
		d.misses = 0
		d.delta.Text = text
		decoded := d.pattern
		decoded.Deltas = []dialect.Delta{d.delta}
		return decoded
	}

	// Parse the event. It can serve as the next pattern if nothing in it matters but one delta.
	decoded := api.Decode(data)
	if decoded.Filler && len(decoded.Deltas) == 1 && d.misses < maxMisses {
		d.misses++
		d.setPattern(decoded, data)
	}
	return decoded
}

// match returns the delta's text if data differs from the pattern only in that, and the text needs
// no unescaping.
func (d *decoder) match(data string) (text string, ok bool) {
	if d.before == "" {
		return "", false
	}
	rest, ok := strings.CutPrefix(data, d.before)
	if !ok {
		return "", false
	}
	text, ok = strings.CutSuffix(rest, d.after)
	if !ok || text == "" || strings.ContainsFunc(text, needsEscape) {
		return "", false
	}
	return text, true
}

// setPattern makes an event with one delta the pattern, if its text can be located in data.
func (d *decoder) setPattern(decoded dialect.Event, data string) {
	delta := decoded.Deltas[0]
	value := gjson.Get(data, delta.Path)
	located := value.Index > 0 && value.Str == delta.Text
	if !located {
		return
	}
	d.pattern = decoded
	d.delta = delta
	// The quotes around the text belong to the pattern.
	d.before = data[:value.Index+1]
	d.after = data[value.Index+len(value.Raw)-1:]
}

// needsEscape reports whether a JSON string cannot contain a character as it is.
func needsEscape(r rune) bool { return r < ' ' || r == '"' || r == '\\' }
