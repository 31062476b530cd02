// SPDX-License-Identifier: Apache-2.0

package tracker

import (
	"time"

	"github.com/hastate/hastate/internal/engine/evidence"
	"github.com/hastate/hastate/internal/status/condition"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// chanceErrors is how often in a row a server that serves others may fail a request by chance. A model that
// samples may answer it badly most of the time.
const chanceErrors = 8

// proof is a client's request that is known to be good, and what the server has made of it since it was
// suspected. It outlives the process.
type proof struct {
	request evidence.Request
	// isPartial is set if the server may still serve other kinds of request.
	isPartial bool
	// forgiven is how many failures prove nothing.
	forgiven int
	fault    fault
}

// replays is what is known about the replays of such requests in one process.
type replays struct {
	running bool
	sentAt  time.Duration
	// sentIdle is set if the server had no other request then.
	sentIdle bool
	// uncured is set if the request for which the server was restarted still fails. The request may have
	// gone bad, so it proves nothing more.
	uncured evidence.Request
}

// RequestToReplay returns the request that is to run again now, or nil. The caller must then call
// ReplayEnded.
func (t *Tracker) RequestToReplay(now time.Time) evidence.Request {
	t.Pass(now)
	isReady := t.state == pb.InstanceState_INSTANCE_STATE_READY
	if !t.cfg.Replays || t.swap.active || !isReady || t.replays.running {
		return nil
	}
	if t.proof.fault.code == condition.None {
		if !t.chooseProof() {
			return nil
		}
	} else if t.within(t.replays.sentAt, t.errorPause()) {
		return nil
	}

	t.replays.running = true
	t.replays.sentAt = t.now
	t.replays.sentIdle = t.work.Requests == 0
	return t.proof.request
}

// chooseProof reports whether there is a suspicion that only a client's request can confirm, and chooses
// that request.
func (t *Tracker) chooseProof() bool {
	// Clients may cause bad answers all day, so a server that was just cleared gets a rest.
	if t.fault.code != condition.None || t.stall.ejected || t.within(t.replays.sentAt, Defaults.Idle) {
		return false
	}

	served := t.work.Served
	canaryIsBlind := !t.canariesCanRun() || t.work.LastVoid
	if served != nil && served != t.replays.uncured && canaryIsBlind && t.clientsComplain(t.replays.sentAt) {
		t.proof = proof{request: served}
		return true
	}

	outdone := t.work.Outdone
	isNew := outdone.Request != nil && outdone.Request != t.proof.request
	isOneSided := outdone.Hung || (outdone.Count >= suspiciousRun && !outdone.Mutual)
	if isNew && isOneSided && t.replays.uncured == nil {
		t.proof = proof{request: outdone.Request, isPartial: true, forgiven: chanceErrors}
		if outdone.Hung {
			t.proof.forgiven = 1 // it may have met a pause
		}
		return true
	}
	return false
}

// isRefuted reports whether clients have shown that the replays' failures are not the server's: it has served
// one since, or it has served a request like this one for another server.
func (t *Tracker) isRefuted() bool {
	if t.proof.isPartial {
		return t.proof.forgiven == chanceErrors && t.work.Outdone.Mutual
	}
	return t.work.Served != t.proof.request
}

// ReplayEnded records the result of evidence.Request.Replay.
func (t *Tracker) ReplayEnded(now time.Time, defect string) {
	t.Pass(now)
	if !t.replays.running {
		return // it was for a process that has exited
	}
	t.replays.running = false

	switch {
	case defect == "",
		t.isRefuted(),
		defect == evidence.Missing && t.succeededAt <= t.replays.sentAt: // it may be paused
		t.proof.fault = fault{}
	case t.proof.fault.restarted:
		t.replays.uncured = t.proof.request
		t.proof.fault = fault{}
	case defect == evidence.Errors || defect == evidence.Missing:
		t.proof.fault.note(t.now, condition.Errors, t.proofReason(defect))
	default:
		t.proof.fault.note(t.now, condition.WrongAnswers, t.proofReason(defect))
	}
}

// replayNeedsCanary reports whether a replay waits, and nothing has shown yet that the server works
// meanwhile.
func (t *Tracker) replayNeedsCanary() bool {
	sentAt := t.replays.sentAt
	waits := t.replays.running && t.proof.isPartial && !t.within(sentAt, hedgeAfter)
	return waits && max(t.succeededAt, t.canary.sentAt) <= sentAt
}

func (t *Tracker) proofReason(defect string) string {
	if t.proof.isPartial {
		return "its answers to a request that another server has served are " + defect
	}
	return "its answers to a request that it has served before are " + defect
}

// isDisproved reports whether a replay ejects the server. That lasts through a restart.
func (t *Tracker) isDisproved() bool {
	fault := t.proof.fault
	return fault.count > t.proof.forgiven || (fault.restarted && !t.proof.isPartial)
}

// proofNeedsRestart reports whether replays have failed often enough. If the server may still serve
// others, another must work, and its load must not explain the latest failure.
func (t *Tracker) proofNeedsRestart() bool {
	fault := t.proof.fault
	if fault.count < t.cfg.Canaries || !t.isDisproved() || t.now-fault.since < t.proofTime() {
		return false
	}
	servesNobody := !t.proof.isPartial && t.work.BadAnswers >= suspiciousRun && !t.hasRequestSince(fault.since)
	return servesNobody || (t.replays.sentIdle && t.work.HasReplacement())
}
