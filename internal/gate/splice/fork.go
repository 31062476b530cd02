// SPDX-License-Identifier: Apache-2.0

package splice

import "slices"

// Fork returns a copy of the stream for a hedge. Next on the copy builds the request that
// would resume this stream, without changing this stream. The copy may be used concurrently with
// it, but must not receive events.
func (s *Stream) Fork() *Stream {
	fork := *s
	fork.writer = s.request.NewWriter(s.request)
	fork.out = nil
	fork.calls = slices.Clone(s.calls) // their arguments only grow, so the bytes can be shared

	fork.tracks = make(map[string]*track, len(s.tracks))
	for name, recorded := range s.tracks {
		copied := *recorded // its text only grows, so the bytes can be shared
		fork.tracks[name] = &copied
	}

	// If the server were lost, End would deliver the rest of the client's last token, so add that
	// to the copy's text. Clip makes append copy the shared bytes.
	if rest, _ := s.tokenRest(); rest != nil {
		delta := rest.lastDelta()
		copied := fork.tracks[delta.Track]
		copied.text = append(slices.Clip(copied.text), delta.Text[:rest.cut]...)
	}

	fork.choices = nil
	for _, choice := range s.choices {
		fork.choices = append(fork.choices, choice.Fork())
	}
	return &fork
}
