// SPDX-License-Identifier: Apache-2.0

package prefill

import (
	"net/http"

	"github.com/hastate/hastate/internal/engine/kinds"
)

// ollamaChatPath renders a prompt at Ollama. Any other program may take the probe for a user's message.
const ollamaChatPath = "/api/chat"

// RenderOnly returns post without the request that a server of this kind might act on.
func RenderOnly(post Post, kind kinds.Kind) Post {
	return func(path string, body []byte) (int, []byte, error) {
		if path == ollamaChatPath && kind.Name != "ollama" {
			return http.StatusNotFound, nil, nil
		}
		return post(path, body)
	}
}
