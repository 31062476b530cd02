// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"slices"

	"github.com/hastate/hastate/gate/internal/attempts"
)

// Pulse is what the gate has seen of the work of the instance of a group beside this node. parts grows with each part of an answer that
// a model has made. busy: a client waits for such an answer, or for more of it, which a server that hangs does not change.
func (g *Gate) Pulse(group string) (parts uint64, busy bool) {
	b := g.local[group]
	if b == nil {
		return 0, false
	}
	busy = slices.ContainsFunc(g.attempts.At(b.key()), func(a *liveAttempt) bool { return a.Kind() != attempts.Unleased && a.Request.RunsModel })
	return b.parts.Load(), busy || b.warming.Busy() // a canary that waits behind warming is no failure
}

// lifeless is how parts of an answer begin that a server sends while its engine hangs: what keeps a connection open, and that it has
// given up.
var lifeless = [][]byte{[]byte(":"), []byte("event: ping"), []byte("event: error"), []byte(`data: {"error`), []byte("data: [DONE]"), []byte(`{"error`)}

// loaded is at the end of the answer of Ollama to a request without a prompt: the model is in memory, whatever its engine does. Some clients
// ask for that again and again, so that it stays there.
var loaded = []byte(`"done_reason":"load"`)

// noteProgress counts a part of a response, unless a hung engine could have sent it.
func (b *localServer) noteProgress(part []byte) {
	const end = 64
	if len(part) == 0 || bytes.Contains(part[max(len(part)-end, 0):], loaded) {
		return
	}
	for _, l := range lifeless {
		if bytes.HasPrefix(part, l) {
			return
		}
	}
	b.parts.Add(1)
}
