// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"crypto/rand"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// maxHead limits a name or a key together with its tags.
const maxHead = 1 << 10

// callReader turns the raw text that follows half a tool call into the rest of that call, and the calls
// after it. It undoes prefill.CallSyntax.Write, and refuses what that would not have written.
type callReader struct {
	request *Request
	syntax  prefill.CallSyntax
	out     *callOutput
	// lenient is set if a call with invalid JSON or an open string is passed on as the model ends it.
	lenient bool

	// text is what has not been read yet.
	text string
	// step reads the start of text, and reports whether the next step can read more.
	step func() (bool, error)
	// ended is set once no more text follows.
	ended bool
	// inCall is set from the opening of a call to its end.
	inCall bool

	// json follows the current call if its arguments are JSON.
	json Arguments
	// checked is how many bytes of text json has read.
	checked int
	// value is the current call's latest tagged value.
	value taggedValue
}

// newCallReader takes the client's last call from out. The text of the call so far is that of writeCalls.
func newCallReader(r *Request, syntax prefill.CallSyntax, out *callOutput, lenient bool) *callReader {
	c := &callReader{request: r, syntax: syntax, out: out, lenient: lenient, inCall: true}
	c.json.Add(out.call.Arguments)
	switch {
	case c.json.Whole():
		c.inCall = false
		c.step = c.findCall
	case syntax.Tagged():
		c.resumeTagged(out.call.Arguments, &c.json)
	default:
		c.step = c.readJSON
	}
	return c
}

// add reads the next piece of text.
func (c *callReader) add(piece string) error {
	c.text += piece
	for {
		if more, err := c.step(); !more || err != nil {
			return err
		}
	}
}

// end reads what is left when the model has ended its output.
func (c *callReader) end() error {
	c.ended = true
	if err := c.add(""); err != nil || !c.inCall {
		return err
	}
	return ErrUnusableCall
}

// opening returns what precedes the name of a further call.
func (c *callReader) opening() string { return cmp.Or(c.syntax.Next, c.syntax.First) }

// endCall is the last step of a call.
func (c *callReader) endCall() (bool, error) {
	c.inCall = false
	c.step = c.findCall
	return true, c.out.endCall()
}

// findCall skips the text up to the next call's name.
func (c *callReader) findCall() (bool, error) {
	skipped, matched, rest := cutTags(c.text, c.opening())
	if tag := tagPattern.FindString(c.opening()); tag != "" && strings.Contains(skipped, tag) {
		return false, ErrUnusableCall // a call in another form must not go missing
	}
	c.text = rest
	if matched == "" {
		return false, nil
	}
	c.inCall = true
	c.step = c.readName
	return true, nil
}

// readName reads the name of a further call, and the tags after it.
func (c *callReader) readName() (bool, error) {
	syntax := c.syntax
	afterName := syntax.AfterName
	if !syntax.Tagged() {
		afterName += "{"
	}
	name, matched, rest := cutTags(c.text, afterName, syntax.NoArguments)
	if matched == "" {
		return false, c.waitForHead()
	}
	name = strings.TrimSpace(name)
	id := idLike(c.out.call.ID)
	if syntax.NamedByID {
		id = name
		name = c.request.toolIn(id)
	}
	if name == "" || strings.ContainsAny(name, "<>\n") {
		return false, ErrUnusableCall
	}
	c.out.beginCall(id, name)

	c.text = rest
	c.value = taggedValue{separator: "{"}
	switch {
	case !syntax.Tagged():
		c.text = "{" + rest
		c.json = Arguments{}
		c.step = c.readJSON
	case matched == syntax.NoArguments:
		c.out.add("{}")
		return c.endCall()
	default:
		c.step = c.readKey
	}
	return true, nil
}

// waitForHead returns an error if the text is too long for the start of a name or a key.
func (c *callReader) waitForHead() error {
	if len(c.text) > maxHead {
		return ErrUnusableCall
	}
	return nil
}

// idLike returns a new ID of the same form as another, because some templates require that form.
func idLike(id string) string {
	const minRandom = 9
	prefix := id[:strings.LastIndexAny(id, "_-")+1]
	random := strings.ToLower(rand.Text())
	return prefix + random[:min(max(len(id)-len(prefix), minRandom), len(random))]
}

// toolIn returns the longest name of a function that an ID has, or "".
func (r *Request) toolIn(id string) (name string) {
	for _, tool := range gjson.Parse(r.tools).ForEach {
		candidate := cmp.Or(tool.Get("function.name").Str, tool.Get("name").Str)
		if len(candidate) > len(name) && strings.Contains(id, candidate) {
			name = candidate
		}
	}
	return name
}

// readJSON passes on arguments that are JSON.
func (c *callReader) readJSON() (bool, error) {
	if c.json.length == 0 {
		c.text = strings.TrimLeft(c.text, prefill.Space)
	}
	rest := c.json.Add(c.text[c.checked:])
	c.checked = len(c.text)
	switch {
	case c.json.Whole():
		c.out.add(strings.TrimSuffix(c.text, rest))
		c.text = rest
		c.checked = 0
		return c.endCall()
	case c.json.invalid && !c.lenient:
		return false, ErrUnusableCall
	case c.json.invalid, c.ended && c.lenient:
		c.checked = 0
		c.step = c.readBrokenJSON
		return true, nil
	}

	// What may end the call waits, because the model may have left its string open.
	ready, _, _ := cutTags(c.text, c.endTags()...)
	c.out.add(ready)
	c.text = c.text[len(ready):]
	c.checked = len(c.text)
	return false, nil
}

// endTags returns what ends JSON arguments even if they are invalid. Only a tag can tell.
func (c *callReader) endTags() []string {
	for _, tags := range []string{c.syntax.Close, c.opening()} {
		if tagPattern.MatchString(tags) {
			return []string{tags}
		}
	}
	return nil
}

// readBrokenJSON passes on arguments that are no valid JSON, as far as the model has written them.
func (c *callReader) readBrokenJSON() (bool, error) {
	written, matched, _ := cutTags(c.text, c.endTags()...)
	endsWithOutput := c.ended && c.json.invalid && !tagPattern.MatchString(c.syntax.Close)
	switch {
	case matched != "":
		c.text = c.text[len(written):]
	case endsWithOutput:
		written = strings.TrimSuffix(c.text, c.syntax.Close)
		c.text = ""
	default:
		// Pass on what cannot be the end, so that it is not searched again.
		written = strings.TrimSuffix(written, c.syntax.Close)
		c.out.add(written)
		c.text = c.text[len(written):]
		return false, nil
	}
	c.out.add(written)
	return c.endCall()
}
