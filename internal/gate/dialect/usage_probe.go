// SPDX-License-Identifier: Apache-2.0

package dialect

import "github.com/hastate/hastate/internal/gate/jsonscan"

// UsageProbeRequest returns the body of a chat or completion request for a stream of one token. Its
// response shows whether the server sends the usage without being asked. Members recognize an
// application gate's probe by these bytes, so they must stay the same between releases.
func UsageProbeRequest(model string, isChat bool) []byte {
	request := map[string]any{"model": model, "stream": true, "max_tokens": 1}
	if isChat {
		request["messages"] = []map[string]string{{"role": "user", "content": "Hello"}}
	} else {
		request["prompt"] = "Hello"
	}
	return jsonscan.Line(request)
}
