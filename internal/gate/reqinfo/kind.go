// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// SetStateless records that the operator has declared the request's path to be stateless inference.
func (i *Info) SetStateless() {
	i.DeclaredStateless = true
	i.Stateless = true
	i.Repeatable = true
	if !i.SkipsEngine {
		i.NeedsEngine = true
	}
}

// SetOnce makes the request go to the primary, and run only once.
func (i *Info) SetOnce() {
	i.RunsOnce = true
	i.Stateless = false
	i.Repeatable = false
	i.MakesImage = false
}

// SetSession marks a WebSocket or gRPC stream that any server may take, but only once.
func (i *Info) SetSession() {
	i.SetOnce()
	i.Session = true
}

// wantsInlineImage reports whether a JSON body or a form asks for the image in the response.
// Otherwise the response may have a URL that only the same server can serve.
func wantsInlineImage(body []byte, isJSON bool) bool {
	const inline = "b64_json"
	if isJSON {
		return jsonscan.ValidBytes(body) && jsonscan.View(body).Get("response_format").Str == inline
	}
	_, part, _ := bytes.Cut(body, []byte(`; name="response_format"`))
	_, value, _ := bytes.Cut(part, []byte("\r\n\r\n"))
	return bytes.HasPrefix(value, []byte(inline+"\r\n"))
}
