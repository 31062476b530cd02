// SPDX-License-Identifier: Apache-2.0

package holder

import (
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/clock"
	"github.com/hastate/hastate/internal/base/input"
)

// notePromoteError keeps the error of a failed promotion for status, unless the lease had expired
// or a newer grant had superseded it: the instance is not at fault then.
func (m *machine) notePromoteError(now clock.Instant, e evPromoted, err error) {
	if !e.late && !isFenced(err) && now < m.lease.FenceAt(m.hold.margin) {
		m.promoteErr = input.RecordText(hastate.Reason(err))
	}
}

// backoffReason explains a back-off. It has no semicolon, which separates the refusals of several
// nodes.
func backoffReason(cause string) string {
	return input.RecordText(reasonBackoff + ": " + strings.ReplaceAll(cause, ";", ","))
}
