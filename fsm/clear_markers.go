// SPDX-License-Identifier: Apache-2.0

package fsm

import "strings"

// ClearMarkerPrefix starts the ID of a session that marks an unfinished clear of a conversation.
// See contributing/design/conversation-layout.md.
const ClearMarkerPrefix = "conv-clear/"

// HasClearMarkers reports whether any group has a session whose ID starts with ClearMarkerPrefix.
// It takes constant time, whereas Sessions first sorts all new keys.
func (m *Machine) HasClearMarkers() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return m.index.clearMarkers > 0
}

func (x *index) isClearMarker(n uint32) bool {
	_, id, _ := strings.Cut(x.key(n), "\x00")
	return strings.HasPrefix(id, ClearMarkerPrefix)
}
