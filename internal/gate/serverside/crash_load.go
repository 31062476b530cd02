// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/gate/attempts"
)

const (
	// surviveTime is how long a server must outlive a load to have survived it.
	surviveTime = 2 * time.Second
	// liftAfter is how long a limit outlasts the moved requests.
	liftAfter = 10 * time.Second
)

// load keeps the requests of a lost server from crashing another one again and again. A server that
// crashes under them gets no more than it has survived, until they have ended. That number is what
// its clients happened to send, so it must not hold for later ones. crashes.mu guards it.
type load struct {
	// running counts the requests that the server has.
	running int
	// moved counts those of them that are moved.
	moved int
	// survived is the most requests that it has outlived.
	survived int
	// peaks are the higher loads that it has had since, the lowest first.
	peaks []peak
	// movedAt is when it last got a moved request.
	movedAt time.Time
	// wasOverloaded is attempts.Crash.Overloaded for its latest crash.
	wasOverloaded bool
	// limitedAt is when such a crash was last confirmed, or zero.
	limitedAt time.Time
	// liftAt is when that limit ends if no moved request runs. It is zero until the server is back.
	liftAt time.Time
}

type peak struct {
	running int
	at      time.Time
}

func (l *load) enter(now time.Time, moved bool) {
	l.running++
	if moved {
		l.moved++
		l.movedAt = now
	}
	if l.liftAt.IsZero() {
		l.postponeLift(now)
	}
	l.settle(now)
	if l.running > l.survived+len(l.peaks) { // a load grows by one
		l.peaks = append(l.peaks, peak{running: l.running, at: now})
	}
}

func (l *load) leave(now time.Time, moved bool) {
	l.running--
	if moved {
		l.moved--
		l.postponeLift(now)
	}
}

// forgetPeaks is called after a request has left without completing. The server may never have run it
// beside the others.
func (l *load) forgetPeaks(now time.Time) {
	l.settle(now)
	l.peaks = slices.DeleteFunc(l.peaks, func(p peak) bool { return p.running > l.running })
}

func (l *load) postponeLift(now time.Time) {
	if now.Sub(l.limitedAt) > crashGrace { // earlier requests are those of the crash
		l.liftAt = now.Add(liftAfter)
	}
}

// settle counts the older peaks as survived.
func (l *load) settle(now time.Time) {
	for len(l.peaks) > 0 && now.Sub(l.peaks[0].at) >= surviveTime {
		l.survived = l.peaks[0].running
		l.peaks = l.peaks[1:]
	}
}

// noteCrash records that the server may just have crashed. One that has survived nothing has no
// known limit.
func (l *load) noteCrash(now time.Time) {
	l.settle(now)
	l.wasOverloaded = l.survived > 0 && len(l.peaks) > 0 && now.Sub(l.movedAt) < surviveTime
	l.peaks = nil
}

// limit returns how many requests the server may have, or 0 for any number. The limit ends early if
// a request turns out to have caused the crashes.
func (l *load) limit(now time.Time, suspects *attempts.Suspects) int {
	isOver := l.moved == 0 && !l.liftAt.IsZero() && now.After(l.liftAt)
	if isOver || now.Sub(l.limitedAt) >= attempts.SuspectTTL || suspects.FoundCauseSince(l.limitedAt.Add(-crashGrace)) {
		l.limitedAt = time.Time{}
		return 0
	}
	return l.survived
}

func (l *load) isFull(now time.Time, suspects *attempts.Suspects) bool {
	limit := l.limit(now, suspects)
	return limit > 0 && l.running >= limit
}

// limitLoad is called for each request of a server that has crashed.
func (s *Server) limitLoad(crash attempts.Crash) {
	if !crash.Overloaded {
		return
	}
	s.crashes.mu.Lock()
	defer s.crashes.mu.Unlock()
	load := &s.crashes.load
	if time.Since(load.limitedAt) > crashGrace {
		s.gate.cfg.Log.Warn("the model server has crashed under moved requests: limiting it until they have ended",
			"group", s.Group, "requests", load.survived)
	}
	load.limitedAt = time.Now()
	load.liftAt = time.Time{}
}

// survivedLoad returns the limit of a server that has crashed under moved requests, or 0.
func (s *Server) survivedLoad() int {
	s.crashes.mu.Lock()
	defer s.crashes.mu.Unlock()
	return s.crashes.load.limit(time.Now(), &s.gate.cfg.Suspects)
}
