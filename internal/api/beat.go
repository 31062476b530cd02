// SPDX-License-Identifier: Apache-2.0

package api

import (
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hastate/hastate/internal/api/rpc"
)

// maxBeats bounds how many different heartbeats are kept to be shared.
const maxBeats = 256

// beats lets watches of the same groups that have seen the same changes share a heartbeat:
// each of thousands gets several a second.
type beats struct {
	// fresh is for how long one may be sent again.
	fresh time.Duration

	mu   sync.Mutex
	kept map[beatName]beat // guarded by mu
}

type beatName struct {
	groups string
	seen   uint64
	// behind: the state of this node was not as far as seen.
	behind bool
}

type beat struct {
	made    time.Time
	message rpc.SharedMessage
}

// get returns the heartbeat of a name.
func (b *beats) get(name beatName, encode func() (rpc.SharedMessage, error)) (rpc.SharedMessage, error) {
	now := time.Now()
	b.mu.Lock()
	kept, there := b.kept[name]
	b.mu.Unlock()
	if there && now.Sub(kept.made) < b.fresh {
		return kept.message, nil
	}
	m, err := encode() // some may do so at the same time
	if err != nil {
		return nil, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.kept) >= maxBeats {
		maps.DeleteFunc(b.kept, func(_ beatName, old beat) bool { return now.Sub(old.made) >= b.fresh })
	}
	if len(b.kept) < maxBeats {
		b.kept[name] = beat{now, m}
	}
	return m, nil
}

// groupsKey is the same for the same groups. Their names have no zero bytes.
func groupsKey(wanted map[string]bool) string {
	return strings.Join(slices.Sorted(maps.Keys(wanted)), "\x00")
}
