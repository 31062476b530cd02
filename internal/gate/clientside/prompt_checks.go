// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"crypto/sha256"
	"net/http"
	"time"

	"github.com/hastate/hastate/internal/engine/prefill"
	"github.com/hastate/hastate/internal/gate/clientside/capability"
)

// promptChecks has a server's responses to the requests that check the prompt of a continuation.
// A continuation is built again if the server was full, and when a hedge is adopted.
// Asking again would take several round trips, in which other requests fill the server.
type promptChecks struct {
	server target
	model  string
	began  time.Time
	// responses has the bodies of the successful responses.
	responses map[promptCheck][]byte
	// size is their part of the request's Copies.
	size int
}

// promptCheck identifies one of those requests.
type promptCheck struct {
	path string
	body [sha256.Size]byte
}

// promptChecker returns the function that checks a continuation's prompt at dest, whose model version
// is model. It repeats no request that this server has just answered for the stream.
func (r *resumable) promptChecker(dest target, model string, attempt *http.Request) prefill.Post {
	checks := &r.promptChecks
	// A server that is responding to a hedge has not restarted, however long that took.
	outdated := time.Since(checks.began) >= capability.RecentAge && r.call.prefetched == nil
	if checks.server != dest || checks.model != model || outdated {
		r.setPromptChecks(promptChecks{
			server:    dest,
			model:     model,
			began:     time.Now(),
			responses: map[promptCheck][]byte{},
		})
	}

	cfg := r.gate.cfg
	post := r.gate.sideChannel(dest, attempt).Poster(attempt.Context())
	return func(path string, body []byte) (int, []byte, error) {
		key := promptCheck{path: path, body: sha256.Sum256(body)}
		if response, known := checks.responses[key]; known {
			return http.StatusOK, response, nil
		}
		status, response, err := post(path, body)

		// The responses only save time, so they leave half of the buffer to new requests.
		hasRoom := cfg.Kept.Load()+int64(len(response)) <= cfg.Limits.KeptBytes/2
		if err == nil && status == http.StatusOK && hasRoom {
			checks.responses[key] = response
			checks.size += len(response)
			r.call.Copies.Add(len(response))
		}
		return status, response, err
	}
}

// setPromptChecks replaces the stream's checks, and their part of the gate's buffer.
func (r *resumable) setPromptChecks(checks promptChecks) {
	r.call.Copies.Add(checks.size - r.promptChecks.size)
	r.promptChecks = checks
}
