// SPDX-License-Identifier: Apache-2.0

package splice

import "slices"

// Fork returns a copy on which Next gives the request that it would give here, and leaves this
// stream as it is. The copy may be used concurrently with it, but must not receive events.
func (s *Stream) Fork() *Stream {
	fork := *s
	fork.writer = s.request.NewWriter(s.request)
	fork.out = nil
	fork.tracks = make(map[string]*track, len(s.tracks))
	for name, t := range s.tracks {
		copied := *t // text only grows, so it can be shared
		fork.tracks[name] = &copied
	}
	if e, _ := s.tokenRest(); e != nil { // End would deliver it
		d := e.lastDelta()
		fork.tracks[d.Track].text = append(slices.Clip(fork.tracks[d.Track].text), d.Text[:e.cut]...)
	}
	fork.choices = nil
	for _, c := range s.choices {
		fork.choices = append(fork.choices, c.Fork())
	}
	return &fork
}
