// SPDX-License-Identifier: Apache-2.0

package gguf

import "slices"

// Blank returns a model whose logits are all equal, for a test that sets them itself. end is the token
// that ends a response, special are further control tokens, and words are ordinary ones.
func Blank(end string, special, words []string) []byte {
	s, _ := newScript()
	s.tokens[slices.Index(s.tokens, "<|im_end|>")] = end
	s.addTokens(promptState, kindNormal, "▁") // it stands for a space
	s.addTokens(promptState, kindControl, special...)
	s.addTokens(promptState, kindLiteral, words...)
	return s.encode(scriptedTemplate)
}
