// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxModels bounds the models of one status.
const maxModels = 16

// silentAfter is how many intervals without a message make a stream silent.
const silentAfter = 3

// event is one thing learnt of the server.
type event struct {
	kind eventKind
	// status is set with heard.
	status Status
	// lease is set with heard if the server is a primary that times its lease.
	lease time.Duration
	// reason is set with the others.
	reason string
}

type eventKind int

const (
	// heard: the server answered, with a status.
	heard eventKind = iota
	// unready: the server answered that it is not ready.
	unready
	// failed: no answer, or none that counts.
	failed
	// gone: its port refuses connections.
	gone
)

// view turns what an InstanceService says into the status that is reported. It is pure: time enters
// as an argument.
type view struct {
	interval time.Duration
	// failAfter is after how many intervals without a word the server is DOWN.
	failAfter int

	last Status
	// lease is the last event's. The server may be silent for that long, whatever failAfter says.
	lease time.Duration
	// known: the server has answered since the start or since it was gone.
	known bool
	// ready: it has been READY since then. Until that, "not ready" means that it
	// is loading.
	ready bool
	gone  bool
	// silence is the time since the last word, as far as this node has looked: see pass.
	silence time.Duration
	// looked is when time passed last.
	looked time.Time
	reason string // of the last failure, empty after a word
}

// pass lets time pass. It comes once an interval at least: a longer gap counts as one, because this
// node has stood still then, perhaps with its whole host, and the server has yet to get a chance to
// say something.
func (v *view) pass(now time.Time) {
	if !v.looked.IsZero() {
		v.silence += min(max(now.Sub(v.looked), 0), v.interval)
	}
	v.looked = now
}

// take learns an event.
func (v *view) take(e event, now time.Time) {
	v.pass(now)
	if e.kind == unready {
		e = v.readUnready(e)
	}
	switch e.kind {
	case heard:
		v.last = e.status
		v.lease = e.lease
		v.known = true
		v.gone = false
		v.silence = 0
		v.reason = ""
		v.ready = v.ready || e.status.State == pb.InstanceState_INSTANCE_STATE_READY
	case gone:
		*v = view{
			interval:  v.interval,
			failAfter: v.failAfter,
			looked:    v.looked,
			gone:      true,
			reason:    e.reason,
		}
	default:
		v.gone = false
		v.reason = e.reason
	}
}

// readUnready decides what "not ready" means: loading if it never was ready; after that it is
// trouble, and counts as a probe that failed. Only servers without a status call say it.
func (v *view) readUnready(e event) event {
	if v.ready {
		return event{kind: failed, reason: e.reason}
	}
	return event{kind: heard, status: Status{State: pb.InstanceState_INSTANCE_STATE_LOADING, Reason: e.reason}}
}

// status is what to report at now.
func (v *view) status(now time.Time) Status {
	v.pass(now)
	down := Status{State: pb.InstanceState_INSTANCE_STATE_DOWN, Gone: v.gone, Reason: v.reason}
	if !v.known {
		if v.reason == "" {
			down.Reason = "no response yet"
		}
		return down
	}

	st := v.last
	isDown := v.silence > max(time.Duration(v.failAfter)*v.interval, v.lease)
	if !isDown && v.silence <= silentAfter*v.interval {
		if v.reason != "" {
			st.Reason = text("retrying: " + v.reason)
		}
		return st
	}

	reason := fmt.Sprintf("silent for %v: %s", v.silence.Round(time.Millisecond), v.reason)
	if isDown {
		st = down
		st.Silent = v.silence - v.interval
	}
	st.Reason = text(strings.TrimSuffix(reason, ": "))
	return st
}

// text bounds free text that came from outside.
func text(s string) string { return bounded(s, hastate.MaxTextBytes) }

// bounded makes one line of at most so many bytes of s.
func bounded(s string, maximum int) string {
	if len(s) > maximum {
		s = s[:maximum]
	}
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, strings.ToValidUTF8(s, ""))
}
