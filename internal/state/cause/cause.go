// SPDX-License-Identifier: Apache-2.0

// Package cause classifies why a primary changed. The log stores reasons as text, and this package
// is the only code that interprets that text.
package cause

import (
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Cause is why a lease ended.
type Cause int

// The causes. ServerFailed also covers every text that Of does not know.
const (
	ServerFailed Cause = iota
	NodeStopping
	NodeEnded
	NodeRestarted
	NotRenewed
	LeaseExpired
	Operator
	// OperatorInterrupted is an operator's switchover whose leader changed before the handover.
	OperatorInterrupted
	// Interrupted is any other switchover whose leader changed before the handover.
	Interrupted
	Rollout
	Drill
	Restored
	Recovered
	// Impaired is the replacement of a primary that held its lease but did not serve clients.
	Impaired
)

// Released versions store these texts, so they must not change.
const (
	NodeStoppingText  = "node stopping"
	NodeEndedText     = "node ended"
	NodeRestartedText = "the node was restarted"
	NotRenewedText    = "the lease could not be renewed in time"
	RestoredText      = "state restored from a snapshot"
	RecoveredText     = "recovered from quorum loss"
	ExpiredPrefix     = "lease expired"
	OperatorPrefix    = "operator: "
	RolloutPrefix     = "rollout to "
	DrillPrefix       = "drill: "
	ImpairedPrefix    = "the primary does not serve clients: "
	InterruptedSuffix = ", and no handover followed"
)

// ReloadingText is the reason of a holder whose next process is to get the lease. Of finds a planned
// change in it, as all releases do.
const ReloadingText = "node reloading" + InterruptedSuffix

// StepsBackText ends the reason of a switchover from a spare that is leaving.
const StepsBackText = "the spare steps back"

// StepsBack reports whether a stored reason has StepsBackText.
func StepsBack(reason string) bool { return strings.HasSuffix(reason, StepsBackText) }

var exact = map[string]Cause{
	NodeStoppingText: NodeStopping, NodeEndedText: NodeEnded, NodeRestartedText: NodeRestarted,
	NotRenewedText: NotRenewed, RestoredText: Restored, RecoveredText: Recovered,
}

// Of classifies a stored reason. The state machine calls it, so a new result for a text may affect
// the state only from a new feature level.
func Of(reason string) Cause {
	operator := strings.HasPrefix(reason, OperatorPrefix)
	interrupted := strings.HasSuffix(reason, InterruptedSuffix)
	switch {
	case operator && interrupted:
		return OperatorInterrupted
	case interrupted:
		return Interrupted
	case operator:
		return Operator
	case strings.HasPrefix(reason, DrillPrefix):
		return Drill
	case strings.HasPrefix(reason, RolloutPrefix):
		return Rollout
	case strings.HasPrefix(reason, ImpairedPrefix):
		return Impaired
	case strings.HasPrefix(reason, ExpiredPrefix):
		return LeaseExpired
	}
	return exact[reason]
}

// OfTransition classifies a history entry, in which the leader may have added remarks to the
// reason.
func OfTransition(t *pb.Transition) Cause {
	reason, _, _ := strings.Cut(t.GetReason(), "; ")
	if c := Of(reason); c != ServerFailed {
		return c
	}
	return Of(t.GetReason())
}

// NodeLost reports whether the holder's node failed or was cut off, rather than its model server.
func (c Cause) NodeLost() bool {
	return c == NodeEnded || c == NodeRestarted || c == NotRenewed || c == LeaseExpired
}

// ByOperator reports whether an operator ordered the change.
func (c Cause) ByOperator() bool { return c == Operator || c == OperatorInterrupted }

// Interrupted reports whether the holder gave up its lease for a switchover that did not finish.
func (c Cause) Interrupted() bool { return c == Interrupted || c == OperatorInterrupted }
