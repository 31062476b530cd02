// SPDX-License-Identifier: Apache-2.0

package spare

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The values of pb.Spare.State. They are stored in the records of instances, so they never change.
const (
	// Untested has not completed a start.
	Untested = "untested"
	// Testing has completed one, and is in another trial.
	Testing = "testing"
	// StandingBy can start when it is needed.
	StandingBy = "standing by"
	// Unavailable cannot have its GPUs, because a group without another server has them.
	Unavailable = "unavailable"
	// Waiting waits for its GPUs, or for another server that is starting.
	Waiting = "waiting"
	// Starting is getting ready to serve.
	Starting = "starting"
	// Serving takes requests.
	Serving = "serving"
	// Leaving drains its requests.
	Leaving = "leaving"
	// Failed means that its last start has failed.
	Failed = "failed"
)

var states = []string{Untested, Testing, StandingBy, Unavailable, Waiting, Starting, Serving, Leaving, Failed}

// DrainTime is how long the switchover from a spare that is leaving waits for running requests.
const DrainTime = 10 * time.Minute

// Describe returns the reason of a spare's instance.
func Describe(spare *pb.Spare) string {
	return adapter.ReasonSpare + spare.GetGpus() + ": " + spare.GetState() + ": " + spare.GetReason()
}

// StateOf returns the state in the record of a spare, or "" for another instance.
func StateOf(record *pb.Instance) string { return record.GetSpareState() }

// Is reports whether an instance is a spare.
func Is(record *pb.Instance) bool { return StateOf(record) != "" }

// isSpare is Is, under a name that is clear without the package's name before it.
func isSpare(record *pb.Instance) bool { return Is(record) }

// Rests reports whether an instance is a spare that does not serve.
func Rests(record *pb.Instance) bool {
	return isSpare(record) && record.GetState() == pb.InstanceState_INSTANCE_STATE_WARM
}

// Covers reports whether a spare in this state can be counted on after a loss.
func Covers(state string) bool { return state != Untested && state != Unavailable && state != Failed }

// Expects reports whether a spare in this state knows that its group is about to get a server.
func Expects(state string) bool { return state == Waiting || state == Starting }

// All returns the spares of all groups in a cluster's status.
func All(status *pb.StatusResponse) []*pb.Spare {
	var spares []*pb.Spare
	for _, standbys := range status.GetStandbys() {
		spares = append(spares, standbys.GetSpares()...)
	}
	return spares
}

// Overlap reports whether two spares share a GPU.
func Overlap(a, b *pb.Spare) bool {
	for _, lock := range a.GetLocks() {
		if slices.Contains(b.GetLocks(), lock) {
			return true
		}
	}
	return false
}
