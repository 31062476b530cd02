// SPDX-License-Identifier: Apache-2.0

package dialect

import "github.com/tidwall/gjson"

// Most APIs report the length of the input only in their closing events. If those are lost with a
// server, the next one has to count it.

// CountRequest returns the request with a limit of one token.
func (r *Request) CountRequest() []byte {
	body := string(r.Body)
	if r.Options != "" {
		return []byte(replace(body, r.Options+"."+r.Limit, "1")) // the gate closes such a stream only at its limit
	}
	for _, name := range limits {
		body = replace(body, name, "1")
	}
	if r.Stores {
		body = set(body, "store", "false")
	}
	return []byte(set(body, r.Limit, "1"))
}

// InputTokens returns the last input count in a stream, or 0. It ignores message_start, which the
// client already has.
func (d *Dialect) InputTokens(stream []byte) (tokens int) {
	for n := d.EventEnd(stream); n > 0; n = d.EventEnd(stream) {
		start, end := d.Data(stream[:n])
		for _, count := range gjson.GetManyBytes(
			stream[start:end], "usage.prompt_tokens", "usage.input_tokens", responsesUsage.input, "prompt_eval_count",
		) {
			if count.Int() > 0 {
				tokens = int(count.Int())
			}
		}
		stream = stream[n:]
	}
	return tokens
}
