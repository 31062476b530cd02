// SPDX-License-Identifier: Apache-2.0

package protocol

import (
	"net/http"
	"strings"
)

const (
	// maxDigest is the length of the longest Digest.ID.
	maxDigest = 16
	movedMark = "moved"
	lostMark  = "lost"
	errorMark = "error"
)

// Digest is what a server's gate needs to find the cause of a crash or an error.
type Digest struct {
	// ID identifies what the client has sent, also in a continuation.
	ID string
	// Moved is set if the request comes from a server that was lost, or has waited for one.
	Moved bool
	// Lost is set if a server has failed while it had the request. It implies Moved.
	Lost bool
	// GotError is set if another server has answered the request with 500. It implies Moved.
	GotError bool
}

// Encode returns the value of HeaderDigest.
func (d Digest) Encode() string {
	switch {
	case d.Lost:
		return d.ID + ";" + lostMark
	case d.GotError:
		return d.ID + ";" + errorMark
	case d.Moved:
		return d.ID + ";" + movedMark
	}
	return d.ID
}

// ReadDigest returns the digest in a request's headers, or the zero value.
func ReadDigest(header http.Header) Digest {
	id, mark, _ := strings.Cut(header.Get(HeaderDigest), ";")
	if len(id) > maxDigest {
		return Digest{}
	}
	return Digest{ID: id, Moved: mark != "", Lost: mark == lostMark, GotError: mark == errorMark}
}
