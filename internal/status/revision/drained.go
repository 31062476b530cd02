// SPDX-License-Identifier: Apache-2.0

package revision

import (
	"encoding/json"
	"time"
)

// DrainedSession is the ID of Drained in the store.
const DrainedSession = "drained"

// Drained has the hosts that "hactl host drain" has taken out of service, by their IDs.
type Drained map[string]Drain

// Drain says who has drained a host, when and why.
type Drain struct {
	By     string    `json:"by"`
	At     time.Time `json:"at"`
	Reason string    `json:"reason,omitempty"`
}

// ParseDrained returns no hosts for anything that is not a Drained.
func ParseDrained(data []byte) (d Drained) {
	if json.Unmarshal(data, &d) != nil || d == nil {
		return Drained{}
	}
	return d
}

// Encode is the inverse of ParseDrained.
func (d Drained) Encode() []byte {
	data, _ := json.Marshal(d) // every field can be encoded
	return data
}
