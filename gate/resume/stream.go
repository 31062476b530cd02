// SPDX-License-Identifier: Apache-2.0

package resume

import (
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/splice"
)

// The errors of Feed.
var (
	// ErrGivenUp means that the server aborted its response. Another one may succeed.
	ErrGivenUp = splice.ErrGivenUp
	// ErrDiffers means that the server's output does not match what the client has.
	ErrDiffers = splice.ErrDiffers
)

// Completion reports whether Stream can follow responses to a path.
func Completion(path string) bool {
	d := dialect.Lookup("POST", path).Dialect
	return d == dialect.Chat || d == dialect.Completions
}

// Stream is an OpenAI completion stream as its client sees it, whichever servers generate it. It
// cannot probe a server, so it treats every mode but Same as Any. It is not safe for concurrent use.
type Stream struct {
	stream splice.Stream
}

// New returns the stream for a request, or why its response could not be resumed. The caller must
// not change body afterward.
func New(mode Mode, path string, body []byte) (*Stream, error) {
	d := dialect.Completions
	if dialect.Lookup("POST", path).Dialect == dialect.Chat {
		d = dialect.Chat
	}
	s := splice.New(d.Parse(body), splice.Policy{ReplayOnly: mode == Same, Trust: true})
	if err := s.CheckText(); err != nil {
		return nil, err
	}
	return &Stream{*s}, nil
}

// Feed takes any part of a server's stream and returns complete events for the client, which are
// valid until the next call. After an error the rest of that server's stream must be discarded.
func (s *Stream) Feed(p []byte) ([]byte, error) { return s.stream.Feed(p) }

// Whole reports whether the response is complete if the server now ends it in good order.
func (s *Stream) Whole() bool { return s.stream.Whole() }

// Fresh reports whether the client has output from the current server.
func (s *Stream) Fresh() bool { return s.stream.Fresh() }

// Rest returns the closing events of a response that lacks nothing else, or false.
func (s *Stream) Rest() ([]byte, bool) { return s.stream.End(false) }

// Kept returns how many bytes of the response are buffered.
func (s *Stream) Kept() int { return s.stream.Kept() }

// Forget frees them. The response can then only be replayed.
func (s *Stream) Forget() { s.stream.Release() }

// Next returns the request for the next server, or why there can be none.
func (s *Stream) Next() ([]byte, error) { return s.stream.Next(nil) }
