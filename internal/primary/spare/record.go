// SPDX-License-Identifier: Apache-2.0

// Package spare runs a model server on spare GPUs while its group needs it.
//
// Each spare is the instance of its own node, and decides for itself (Policy) from what the other
// nodes report. Locks on the host keep the spares of one GPU apart, so a wrong or late decision
// costs only time.
package spare

import (
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/instance"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The values of pb.Spare.State. They are also in the reasons of instance records, which later
// releases read.
const (
	// Untested has not completed a start. Testing has, and is in another trial.
	Untested, Testing = "untested", "testing"
	StandingBy        = "standing by"
	// Unavailable cannot have its GPUs, because a group without another server has them.
	Unavailable = "unavailable"
	// Waiting is for its GPUs, or for another server that will be ready sooner.
	Waiting  = "waiting"
	Starting = "starting"
	Serving  = "serving"
	Leaving  = "leaving"
	Failed   = "failed"
)

var states = []string{Untested, Testing, StandingBy, Unavailable, Waiting, Starting, Serving, Leaving, Failed}

const (
	// ReasonStepsBack is the reason of a switchover from a spare that is leaving.
	ReasonStepsBack = "the spare steps back"
	// DrainTime is how long such a switchover waits for running requests.
	DrainTime = 10 * time.Minute
)

// StepsBack reports whether the recorded reason of a switchover is ReasonStepsBack.
func StepsBack(reason string) bool { return strings.HasSuffix(reason, ReasonStepsBack) }

// Is reports whether an instance is a spare.
func Is(in *pb.Instance) bool { return StateOf(in) != "" }

// StateOf returns the state in the record of a spare, or "" for another instance.
func StateOf(in *pb.Instance) string {
	rest, ok := strings.CutPrefix(in.GetReason(), instance.ReasonSpare)
	if !ok {
		return ""
	}
	_, rest, _ = strings.Cut(rest, ": ")
	state, _, _ := strings.Cut(rest, ": ")
	return state
}

// Rests reports whether an instance is a spare that does not serve.
func Rests(in *pb.Instance) bool {
	return Is(in) && in.GetState() == pb.InstanceState_INSTANCE_STATE_WARM
}

// Covers reports whether a spare in this state can be counted on after a loss.
func Covers(state string) bool { return state != Untested && state != Unavailable && state != Failed }

// Expects reports whether a spare in this state knows that its group is about to get a server.
func Expects(state string) bool { return state == Waiting || state == Starting }

// Describe returns the reason of a spare's instance.
func Describe(s *pb.Spare) string {
	return instance.ReasonSpare + s.GetGpus() + ": " + s.GetState() + ": " + s.GetReason()
}

// All returns the spares in a status.
func All(st *pb.StatusResponse) (all []*pb.Spare) {
	for _, standbys := range st.GetStandbys() {
		all = append(all, standbys.GetSpares()...)
	}
	return all
}

// Overlap reports whether two spares share a GPU.
func Overlap(a, b *pb.Spare) bool {
	return slices.ContainsFunc(a.GetLocks(), func(lock string) bool { return slices.Contains(b.GetLocks(), lock) })
}
