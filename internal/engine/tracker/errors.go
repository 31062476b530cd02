// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
)

const (
	// minErrors is how many errors a server must have before it counts as failing.
	minErrors = 5
	// blameAfter is how long they must last before the server is blamed.
	blameAfter = 3 * time.Second
)

// judgeErrors says what follows from the errors that clients get. Those alone prove nothing, because
// the requests may be bad. So they lead to no ejection or restart, which a canary must confirm. The
// server is blamed if most of several clients fail, or a request that it has served before.
func judgeErrors(errors evidence.ErrorRun) evidence.Failing {
	if errors.Failed < minErrors {
		return evidence.Failing{}
	}
	mostClientsFail := 2*errors.FailingClients > errors.Clients
	isConfirmed := errors.FailingClients > 1 || errors.Regressed
	return evidence.Failing{
		Failed:   errors.Failed,
		Requests: errors.Requests,
		Age:      errors.Age,
		Blamed:   errors.Lasted >= blameAfter && mostClientsFail && isConfirmed,
	}
}
