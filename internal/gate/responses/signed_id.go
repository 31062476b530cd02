// SPDX-License-Identifier: Apache-2.0

package responses

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"

	"github.com/tidwall/gjson"
)

// signatureBytes keeps the signed IDs of real servers below 64 characters, OpenAI's limit.
const signatureBytes = 10

// Signer binds the IDs of responses that a model server stores to an API key. All keys reach that
// server as one, so a client gets each ID with a signature, which the gate checks and removes
// again.
type Signer struct {
	// Secret is the same at every gate, and unknown to clients.
	Secret string
	// Key is the name of the client's key.
	Key string
}

func (s Signer) sign(id string) string {
	mac := hmac.New(sha256.New, []byte(s.Secret))
	mac.Write([]byte(s.Key + "\n" + id))
	return id + "_" + hex.EncodeToString(mac.Sum(nil)[:signatureBytes])
}

// Verify returns the server's ID for one that a client sent.
func (s Signer) Verify(signed string) (string, error) {
	id := signed[:max(0, strings.LastIndexByte(signed, '_'))]
	if !hmac.Equal([]byte(s.sign(id)), []byte(signed)) {
		return "", notFound(signed)
	}
	return id, nil
}

// Response signs the IDs in a response object. Its own ID is left alone unless stored is set.
func (s Signer) Response(data []byte, stored bool) []byte { return s.signAt(data, "", stored) }

// Event is Response for the data of a stream's event.
func (s Signer) Event(data []byte, stored bool) []byte {
	if stored {
		data = s.signField(data, "response_id")
	}
	return s.signAt(data, "response.", stored)
}

func (s Signer) signAt(data []byte, prefix string, stored bool) []byte {
	if stored {
		data = s.signField(data, prefix+"id")
	}
	return s.signField(data, prefix+"previous_response_id")
}

func (s Signer) signField(data []byte, path string) []byte {
	if id := gjson.GetBytes(data, path); id.Str != "" {
		return replace(data, id, s.sign(id.Str))
	}
	return data
}
