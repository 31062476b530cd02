// SPDX-License-Identifier: Apache-2.0

package condition

import (
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Releases up to 0.6.0 have no codes, and a record has none below feature level 4. These words in
// the reason stand for them, so they never change. Only this file reads them.
const (
	stalledPrefix    = "stalled: "
	wrongPrefix      = "wrong answers: "
	stillWrongSuffix = ", also after a restart"
	unfencedPrefix   = "it cannot be fenced: "
	restartingPrefix = "restarting"
	sparePrefix      = "spare GPU "
	warmingUpText    = "its first request has not finished"
	crashLoopText    = "crash loop"
	onDemandText     = "no model is in memory; the server loads one on demand"
	asleepText       = "sleeping standby: the model server wakes on promotion"
	coldText         = "cold standby: the model server starts on promotion"
	needsRestartText = "the model server must be restarted"
	offSitePrefix    = "the instance is off-site: "
	nodeSilentText   = "its node does not answer"
)

// FromText translates the reason of an instance that comes without a code.
func FromText(state pb.InstanceState, reason string) Code {
	ready := state == pb.InstanceState_INSTANCE_STATE_READY
	warm := state == pb.InstanceState_INSTANCE_STATE_WARM
	switch {
	case strings.HasPrefix(reason, stalledPrefix):
		return Stalled
	case strings.HasPrefix(reason, wrongPrefix) && strings.HasSuffix(reason, stillWrongSuffix):
		return StillWrong
	case strings.HasPrefix(reason, wrongPrefix):
		return WrongAnswers
	case strings.HasPrefix(reason, unfencedPrefix):
		return Unfenced
	case strings.Contains(reason, needsRestartText):
		return NeedsRestart
	case ready && strings.Contains(reason, onDemandText):
		return OnDemand
	case warm && reason == asleepText:
		return Asleep
	case warm && reason == coldText:
		return Cold
	case state == pb.InstanceState_INSTANCE_STATE_LOADING && strings.Contains(reason, warmingUpText):
		return WarmingUp
	case state == pb.InstanceState_INSTANCE_STATE_FAILED && strings.Contains(reason, crashLoopText):
		return CrashLoop
	case !ready && strings.HasPrefix(reason, restartingPrefix):
		return Restarting
	case reason == nodeSilentText:
		return NodeSilent
	}
	return None
}

// spareStateFromText reads a reason of the form "spare GPU 0: state: why".
func spareStateFromText(reason string) string {
	description, ok := strings.CutPrefix(reason, sparePrefix)
	if !ok {
		return ""
	}
	_, afterGPUs, _ := strings.Cut(description, ": ")
	state, _, _ := strings.Cut(afterGPUs, ": ")
	return state
}

// IsOffSite reports whether a node of any release says that a standby waits at another site.
func IsOffSite(standby *pb.IneligibleStandby) bool {
	return standby.GetOffSite() || strings.HasPrefix(standby.GetReason(), offSitePrefix)
}

// ForOlderNodes returns a reason in which a node without codes finds this one. It adds the words
// that such a node looks for, unless the reason has them.
func ForOlderNodes(code Code, state pb.InstanceState, reason string) string {
	// A spare's reason must begin with its state.
	if FromText(state, reason) == code || spareStateFromText(reason) != "" {
		return reason
	}
	ready := state == pb.InstanceState_INSTANCE_STATE_READY
	switch {
	case ready && (code == Stalled || code == StalledInPrompt):
		return stalledPrefix + strings.TrimPrefix(reason, stalledPrefix)
	case ready && code == WrongAnswers:
		return wrongPrefix + reason
	case ready && code == StillWrong:
		return wrongPrefix + strings.TrimPrefix(reason, wrongPrefix) + stillWrongSuffix
	case code == Unfenced:
		return unfencedPrefix + reason
	case !ready && code == Restarting:
		return restartingPrefix + ": " + reason
	case code == WarmingUp:
		return warmingUpText + ": " + reason
	case code == NeedsRestart:
		return needsRestartText + ": " + reason
	case code == OnDemand:
		return onDemandText
	case code == Asleep:
		return asleepText
	case code == Cold:
		return coldText
	}
	return reason
}
