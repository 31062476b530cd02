// SPDX-License-Identifier: Apache-2.0

package headline

import (
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/gate/traffic"
	"github.com/hastate/hastate/internal/observe/describe"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// currentFor is how long a request says something about the present. It spans three reports of
	// an application gate.
	currentFor = 6 * time.Second
	// minUnserved requests in a minute are more than an impatient user or a wrong request causes.
	minUnserved = 10
)

// tally counts the requests of the last minute that ended in one way.
type tally struct {
	count uint64
	// latest is the age of the latest, if there are any.
	latest time.Duration
}

func (t *tally) add(count uint64, age time.Duration) {
	if t.count == 0 || age < t.latest {
		t.latest = age
	}
	t.count += count
}

func (t *tally) isCurrent() bool { return t.count > 0 && t.latest <= currentFor }

// requests is what the clients of one group got, at all gates.
type requests struct {
	served   tally
	failed   tally
	timedOut tally
	overload tally
	// failedFor counts the failed ones by reason.
	failedFor map[string]uint64
	total     uint64
	// held are waiting now, because no server can take them.
	held uint64
}

func requestsOf(group string, st *pb.StatusResponse) *requests {
	r := &requests{failedFor: map[string]uint64{}}
	for _, gate := range st.GetGates() {
		r.addGate(group, gate.GetTraffic(), 0)
	}
	for _, gate := range st.GetAppGates() {
		r.addGate(group, gate.GetTraffic(), time.Duration(gate.GetReportedAgoMs())*time.Millisecond)
	}
	return r
}

func (r *requests) addGate(group string, gate *pb.GateTraffic, reportAge time.Duration) {
	var failed uint64
	for _, row := range gate.GetOutcomes() {
		if row.GetGroup() != group {
			continue
		}
		age := reportAge + time.Duration(row.GetLatestAgoSeconds())*time.Second
		r.total += row.GetCount()
		switch {
		case row.GetOutcome() == traffic.Served:
			r.served.add(row.GetCount(), age)
		case row.GetOutcome() == traffic.Failed:
			r.failed.add(row.GetCount(), age)
			r.failedFor[row.GetReason()] += row.GetCount()
			failed += row.GetCount()
		case row.GetReason() == traffic.AbandonedTimeout:
			r.timedOut.add(row.GetCount(), age)
		case row.GetReason() == traffic.RefusedOverload:
			r.overload.add(row.GetCount(), age)
		}
	}

	// The rows leave out requests that give a model no work, such as a GET. Their age is unknown.
	counts := gate.GetByGroup()[group].GetRequests()
	if all := counts.GetFailed() + counts.GetServerErrors(); all > failed {
		r.failed.add(all-failed, time.Minute)
		r.total += all - failed
	}

	for _, load := range gate.GetGroups() {
		if load.GetGroup() == group {
			r.held += uint64(load.GetHeld())
		}
	}
}

// failsNow reports whether a request has just failed, requests keep failing, or none has been served
// since one did.
func (r *requests) failsNow() bool {
	servedSince := r.served.count > 0 && r.served.latest <= r.failed.latest
	return r.failed.isCurrent() || r.failsSteadily() || len(r.failedFor) > 0 && !servedSince
}

// failsSteadily reports whether a good part of few requests fails, and the next failure is not overdue.
func (r *requests) failsSteadily() bool {
	const share = 4
	usualGap := time.Minute.Seconds() / float64(r.failed.count)
	return r.failed.count > 1 && share*r.failed.count >= r.total && r.failed.latest.Seconds() < 1.5*usualGap
}

// timesOut reports whether many clients give up, while none is served.
func (r *requests) timesOut() bool {
	return r.timedOut.count >= minUnserved && r.timedOut.isCurrent() && !r.served.isCurrent()
}

func (r *requests) share(part tally) string {
	return fmt.Sprintf("%d of the last minute's %d requests", part.count, r.total)
}

func (r *requests) describeFailures() string {
	var causes []string
	for _, cause := range []struct{ reason, text string }{
		{traffic.FailedAtServer, "with an error of the model server"},
		{traffic.FailedAtGate, "because no server could take them"},
		{traffic.FailedCut, "with a cut response"},
	} {
		count := r.failedFor[cause.reason]
		if count == r.failed.count {
			return r.share(r.failed) + " failed " + cause.text
		}
		if count > 0 {
			causes = append(causes, fmt.Sprintf("%d %s", count, cause.text))
		}
	}
	if len(causes) == 0 {
		return fmt.Sprintf("%d of the last minute's requests failed", r.failed.count)
	}
	return r.share(r.failed) + " failed: " + strings.Join(causes, ", ")
}

// warnsOfRefusals reports whether status has a warning about refused requests.
func warnsOfRefusals(st *pb.StatusResponse) bool {
	var rows []*pb.OutcomeCount
	for _, gate := range describe.Traffic(st) {
		for _, row := range gate.GetOutcomes() {
			if row.GetReason() != traffic.AbandonedCanceled {
				rows = append(rows, row)
			}
		}
	}
	_, warnings := traffic.Findings(rows)
	return len(warnings) > 0
}
