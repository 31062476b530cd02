// SPDX-License-Identifier: Apache-2.0

package dialect

import (
	"cmp"
	"slices"
	"unicode/utf8"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/engine/prefill"
)

// vllmMaxStops is how many stop strings vLLM accepts by default.
const vllmMaxStops = 4

var noRoomForTag = &Obstacle{CauseServer, "the request has too many stop strings to continue its reasoning"}

// reasoningStops are the places at which a request for the rest of the reasoning ends.
type reasoningStops struct {
	// client are the client's stop strings, which end the whole response.
	client []string
	// tag ends only the reasoning.
	tag string
	// tagToken is the ID of that tag if the server gets it as a token, and otherwise empty.
	tagToken string
	// shown are those that the server omits, although they belong to the output.
	shown []string
}

// matched returns the string at which a finished choice has stopped, or "".
func (s reasoningStops) matched(choice gjson.Result) string {
	reason := choice.Get("stop_reason")
	if reason.Type == gjson.Number && reason.Raw == s.tagToken {
		return s.tag
	}
	return cmp.Or(reason.Str, choice.Get("matched_stop").Str)
}

// stopAtTag makes a completion request end at the reasoning's closing tag, besides the client's own
// stop strings.
func (c *Continuation) stopAtTag(body, tag string, post prefill.Post) (_ string, err error) {
	const includeStop = "include_stop_str_in_output"
	stops := &c.stops
	stops.tag = tag
	for _, stop := range gjson.Get(body, "stop").Array() {
		if stop.Str != "" {
			stops.client = append(stops.client, stop.Str)
		}
	}
	if c.Reasoning == Text && stops.client == nil {
		return set(set(body, includeStop, "true"), "stop", encode(tag)), nil
	}

	// The server shows either all stop strings or none, so the Converter adds the right ones.
	if gjson.Get(body, includeStop).Bool() {
		stops.shown = slices.Clone(stops.client)
	}
	if c.Reasoning == Text && !slices.Contains(stops.client, tag) {
		stops.shown = append(stops.shown, tag)
	}
	body = without(body, []string{includeStop})

	// Add the tag, as a token if the list of strings may be full.
	switch {
	case stops.client == nil:
		body = set(body, "stop", encode(tag))
	case len(stops.client) < vllmMaxStops:
		body = set(body, "stop", push(encode(stops.client), encode(tag)))
	default:
		stops.tagToken, err = singleToken(gjson.Get(body, "model"), tag, post)
		if err != nil {
			return "", err
		}
		tokens := "[]"
		if own := gjson.Get(body, "stop_token_ids"); own.IsArray() {
			tokens = own.Raw
		}
		body = set(body, "stop_token_ids", push(tokens, stops.tagToken))
	}

	for _, stop := range gjson.Get(body, "stop").Array() {
		c.StopLag = max(c.StopLag, utf8.RuneCountInString(stop.Str)-1)
	}
	if c.Reasoning == Reasoning {
		body = set(body, "skip_special_tokens", "false")
	}
	return body, nil
}

// singleToken returns the ID of a tag's token, or an Obstacle if it has several.
func singleToken(model gjson.Result, tag string, post prefill.Post) (string, error) {
	request := object{"model": model.Value(), "prompt": tag, "add_special_tokens": false}
	response, err := call(post, "/tokenize", encode(request))
	if err != nil {
		return "", err
	}
	tokens := response.Get("tokens").Array()
	if len(tokens) != 1 {
		return "", noRoomForTag
	}
	return tokens[0].Raw, nil
}
