// SPDX-License-Identifier: Apache-2.0

package balance

import "slices"

// maxDisplaced bounds the conversations that an Overflow remembers.
const maxDisplaced = 1024

// Overflow decides which requests a busy server refuses. A conversation that was refused stays away
// until the server is half empty. If it came back for every free slot, it would displace another,
// and all would lose their cache in turn. The caller synchronizes it.
type Overflow struct{ displaced []string }

// Admit reports whether to take a request. conversation may be empty, and a limit of 0 admits all.
func (o *Overflow) Admit(conversation string, running, limit int) bool {
	if i := slices.Index(o.displaced, conversation); i >= 0 {
		o.displaced = slices.Delete(o.displaced, i, i+1)
		limit -= limit / 2
	}
	admit := limit == 0 || running < limit
	if !admit && conversation != "" {
		o.displaced = append(o.displaced[max(0, len(o.displaced)+1-maxDisplaced):], conversation)
	}
	return admit
}
