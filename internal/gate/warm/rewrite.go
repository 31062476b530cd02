// SPDX-License-Identifier: Apache-2.0

package warm

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// The lists below follow the source of vLLM, SGLang, llama.cpp and Ollama. Every other field is
// sent unchanged, because it may affect the rendered prompt, the cache key or how the model is
// loaded.
var (
	removedFields = slices.Concat(
		// These conflict with a single token in a single response, or override its limit.
		strings.Fields(`stream stream_options stream_interval max_tokens max_completion_tokens n_predict
			max_output_tokens min_tokens n n_cmpl best_of use_beam_search length_penalty`),
		// Probabilities cost time, and those of the prompt make vLLM and SGLang bypass the cache.
		strings.Fields(`echo logprobs top_logprobs prompt_logprobs logprob_token_ids n_probs return_hidden_states`),
		// An ID would collide with the client's own request after a failover. keep_alive would
		// change when Ollama unloads the standby's model.
		strings.Fields(`request_id rid store keep_alive`),
	)
	// samplingFields may differ between the turns of one conversation.
	samplingFields = strings.Fields(`seed temperature top_p top_k min_p stop metadata`)

	// removedHeaders identify the client's own request or describe its body.
	removedHeaders = strings.Fields(`Accept Accept-Encoding Content-Length Content-Md5 Content-Digest Expect
		Idempotency-Key X-Idempotency-Key X-Request-Id Traceparent Tracestate Baggage`)
	credentialHeaders = strings.Fields(`Authorization Api-Key X-Api-Key X-Ha-Client`)
)

// prompt is a request that has been rewritten for warming.
type prompt struct {
	Request
	// scope is a digest of everything besides the input that can separate cache entries: the
	// tenant, the model, the adapter, the tools and all unknown fields.
	scope [sha256.Size]byte
	// input is the end of Body, which holds the input fields.
	input []byte
}

// rewrite returns a request for one token with the same prompt, or false if there is none. It keeps
// the bytes of all values, because chat templates depend on the order of keys.
func rewrite(r Request) (prompt, bool) {
	endpoint := dialect.Lookup(http.MethodPost, r.URL.Path)
	a := endpoint.Dialect
	if !endpoint.Generates || !jsonscan.ValidBytes(r.Body) {
		return prompt{}, false
	}
	scope := sha256.New()
	fmt.Fprintf(scope, "%q%q", r.Group, r.URL.RequestURI())
	for _, name := range credentialHeaders {
		fmt.Fprintf(scope, "%q", r.Header.Values(name))
	}
	body := append(make([]byte, 0, len(r.Body)+64), `{"stream":false`...)
	inputs := map[string]string{}
	options := gjson.Result{}
	for key, value := range jsonscan.View(r.Body).ForEach {
		switch name := strings.ToLower(key.Str); { // Ollama ignores the case of names
		case name == "cache_prompt" && value.Type == gjson.False:
			return prompt{}, false
		case slices.Contains(removedFields, name):
		case slices.Contains(a.Input, key.Str):
			inputs[key.Str] = value.Raw
		case a.Options != "" && name == a.Options:
			options = value
		default:
			field := len(body)
			body = appendField(body, key.Raw, value.Raw)
			if !slices.Contains(samplingFields, name) {
				scope.Write(body[field:])
			}
		}
	}
	if len(inputs) == 0 {
		return prompt{}, false
	}
	if a.Stores {
		body = appendField(body, `"store"`, "false")
	}
	body = appendLimit(a, body, options)
	start := len(body)
	for _, name := range a.Input {
		if raw, ok := inputs[name]; ok {
			body = appendField(body, `"`+name+`"`, raw)
		}
	}
	r.Body = append(body, '}')
	r.Header = CleanHeader(r.Header)
	return prompt{Request: r, scope: [sha256.Size]byte(scope.Sum(nil)), input: r.Body[start:]}, true
}

// appendLimit adds the limit of one token. Ollama's other options stay: it reloads the model when
// one such as num_ctx changes, which would empty the cache at the first request after a failover.
func appendLimit(a *dialect.Dialect, body []byte, options gjson.Result) []byte {
	if a.Options == "" {
		return appendField(body, `"`+a.Limit+`"`, "1")
	}
	body = fmt.Appendf(body, `,%q:{%q:1`, a.Options, a.Limit)
	if options.IsObject() {
		for key, value := range options.ForEach {
			if key.Str != a.Limit {
				body = appendField(body, key.Raw, value.Raw)
			}
		}
	}
	return append(body, '}')
}

func appendField(body []byte, key, value string) []byte {
	return append(append(append(append(body, ','), key...), ':'), value...)
}

// CleanHeader returns a client's headers for another request on its behalf.
// It keeps unknown headers, because any of them may carry credentials or select a tenant.
func CleanHeader(h http.Header) http.Header {
	h = h.Clone()
	for _, name := range removedHeaders {
		h.Del(name)
	}
	return h
}

// supersedes reports whether p is a later turn of old's conversation, so that warming p caches old
// too. The end of old may differ: JSON closes there, and clients edit or regenerate the last turn.
func (p *prompt) supersedes(old *prompt) bool {
	const maxDifferent = 512
	shared := len(old.input) - min(maxDifferent, max(len(`"}]}`), len(old.input)/16))
	return p.scope == old.scope && shared <= len(p.input) && string(p.input[:shared]) == string(old.input[:shared])
}
