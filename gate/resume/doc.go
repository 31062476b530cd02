// SPDX-License-Identifier: Apache-2.0

// Package resume decides how a streamed completion of the OpenAI API goes on at another server, so that its
// client sees one answer. It does no I/O and keeps no time: a gate gives it what servers send, and it
// says what the client gets, and what the next server is to be asked.
//
// There are two ways. The next server may make the whole answer again: what the client has is compared, by
// length and hash, and left out. Or it reads the text so far as the begin of its answer and goes on from there, which is
// quicker and fits always, but may end otherwise than the first server would have.
//
// Request fields, event formats and finish reasons are checked against allow lists. A stream with
// anything else passes through unchanged and is not resumed.
//
// Mode is a supported API, as part of node.Config. The rest of this package is kept for compatibility only.
package resume

// Mode is what a client may be given in place of the rest that it has lost.
type Mode string

const (
	// Off: nothing, the answer breaks off.
	Off Mode = ""
	// Same: only the same rest. The next server makes the whole answer again. For temperature 0 or a seed, with
	// any server.
	Same Mode = "same"
	// Any: a rest that fits. The next server goes on with the text so far: vLLM, SGLang and llama.cpp can. What
	// cannot be gone on with, but made again, is treated as by Same.
	Any Mode = "any"
)

// Valid reports whether there is such a mode.
func (m Mode) Valid() bool { return m == Off || m == Same || m == Any }
