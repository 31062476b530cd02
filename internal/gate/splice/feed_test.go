// SPDX-License-Identifier: Apache-2.0

package splice

import (
	"net/http"

	"github.com/hastate/hastate/internal/gate/dialect"
)

// Feed takes whole events.
func (s *Stream) Feed(p []byte) ([]byte, error) {
	return s.feed(&dialect.EventSplitter{End: s.request.EventEnd}, p)
}

// feed takes any part of a stream, as the gate does.
func (s *Stream) feed(splitter *dialect.EventSplitter, p []byte) (out []byte, err error) {
	err = splitter.Split(p, func(event []byte) error {
		events, err := s.Receive(event)
		out = append(out, events...)
		return err
	})
	return out, err
}

// noEndpoints is a server that neither renders prompts nor counts tokens.
func noEndpoints(string, []byte) (int, []byte, error) { return http.StatusNotFound, nil, nil }
