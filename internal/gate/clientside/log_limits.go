// SPDX-License-Identifier: Apache-2.0

package clientside

import (
	"sync"

	"golang.org/x/time/rate"

	"github.com/hastate/hastate/internal/gate/traffic"
)

const (
	// logBurst is enough for all requests that the loss of a server ends at once.
	logBurst = 1000
	// logRate is the lines per second after that.
	logRate = 5
)

// logLimits limits the log lines of each ending separately, so that one client's flood hides no
// other client's request. The configured groups and keys bound the endings.
type logLimits struct {
	mu       sync.Mutex
	byEnding map[traffic.Ending]*logLimit
}

type logLimit struct {
	limiter *rate.Limiter
	// skipped counts the requests since the last line.
	skipped int
}

// allow reports whether a request may be logged, and if so, how many like it were not.
func (l *logLimits) allow(ending traffic.Ending) (skipped int, allowed bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byEnding == nil {
		l.byEnding = map[traffic.Ending]*logLimit{}
	}
	limit := l.byEnding[ending]
	if limit == nil {
		limit = &logLimit{limiter: rate.NewLimiter(logRate, logBurst)}
		l.byEnding[ending] = limit
	}

	if !limit.limiter.Allow() {
		limit.skipped++
		return 0, false
	}
	skipped = limit.skipped
	limit.skipped = 0
	return skipped, true
}
