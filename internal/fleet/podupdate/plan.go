// SPDX-License-Identifier: Apache-2.0

package podupdate

import (
	"errors"
	"fmt"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// pod is what Kubernetes and the cluster know about one node. A pod that is missing or terminating
// is neither outdated nor running.
type pod struct {
	name     string
	uid      string
	outdated bool
	running  bool
	ready    bool
	// available is set if it has been ready for minReadySeconds.
	available  bool
	neverReady bool

	reachable   bool
	voter       bool
	leader      bool
	hasServer   bool
	serverWorks bool
	// primaryOf is the group whose lease it holds.
	primaryOf string
}

func (p pod) votes() bool  { return p.running && p.reachable && p.voter }
func (p pod) serves() bool { return p.running && p.reachable && p.serverWorks }
func (p pod) healthy() bool {
	return p.ready && p.running && p.reachable && p.hasServer == p.serverWorks
}

// order puts first what clients would miss least. A standby precedes the witness, which cannot show
// that a new model server is broken.
func (p pod) order() int {
	switch {
	case !p.healthy():
		return 0
	case p.primaryOf != "":
		return 4
	case !p.hasServer:
		return 3
	case p.leader:
		return 2
	}
	return 1
}

// release is the state that an update decides on.
type release struct {
	pods []pod
	// voters includes those without a pod. It is 0 if no leader is known.
	voters int
}

// newRelease adds the cluster's status, which may be nil, to the pods. Readiness alone would not
// do: it lags, and the values may give the pods a probe that ignores the model server.
func newRelease(pods []pod, status *pb.StatusResponse) release {
	r := release{pods: pods}
	if status.GetLeaderId() == "" {
		return r
	}
	find := func(name string) *pod {
		if i := slices.IndexFunc(pods, func(p pod) bool { return p.name == name }); i >= 0 {
			return &pods[i]
		}
		return &pod{}
	}
	for _, m := range status.GetMembers() {
		p := find(m.GetNodeId())
		p.reachable = m.GetReachable()
		p.voter = m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER
		p.leader = m.GetLeader()
		if p.voter {
			r.voters++
		}
	}
	for _, in := range status.GetInstances() {
		p := find(in.GetNodeId())
		state := in.GetState()
		p.hasServer = true
		p.serverWorks = p.serverWorks ||
			state == pb.InstanceState_INSTANCE_STATE_READY ||
			state == pb.InstanceState_INSTANCE_STATE_WARM ||
			state == pb.InstanceState_INSTANCE_STATE_LIVE && p.ready // it has unloaded an idle model
	}
	for _, g := range status.GetGroups() {
		find(g.GetHolder()).primaryOf = g.GetName()
	}
	return r
}

// next returns the pod to replace now, or why the update must wait, or neither if it is complete.
func (r release) next() (*pod, error) {
	outdated := slices.DeleteFunc(slices.Clone(r.pods), func(p pod) bool { return !p.outdated })
	slices.Reverse(outdated)
	slices.SortStableFunc(outdated, func(a, b pod) int { return a.order() - b.order() })
	for _, p := range outdated {
		if r.mayReplace(p) == nil {
			return &p, nil
		}
		if p.healthy() {
			break // keep the order
		}
	}
	if len(outdated) > 0 {
		return nil, fmt.Errorf("cannot replace %s yet: %w", outdated[0].name, r.mayReplace(outdated[0]))
	}
	if i := slices.IndexFunc(r.pods, func(p pod) bool { return !p.ready }); i >= 0 {
		return nil, fmt.Errorf("%s is not ready", r.pods[i].name)
	}
	return nil, nil
}

func (r release) mayReplace(p pod) error {
	others := slices.DeleteFunc(slices.Clone(r.pods), func(o pod) bool { return o.name == p.name })
	if r.voters == 0 {
		if p.neverReady && (!p.running || count(others, func(o pod) bool { return o.ready }) == 0) {
			return nil
		}
		return errors.New("the cluster has no leader, or cannot be reached")
	}
	for _, o := range others {
		// A healthy pod waits for all others. A broken one waits for the updated ones, so that a
		// bad update cannot spread to a pod that might recover. One that never worked has nothing
		// to lose.
		if p.neverReady || !p.healthy() && o.outdated {
			continue
		}
		if !o.healthy() {
			return fmt.Errorf("%s or its model server is not ready", o.name)
		}
		if !o.available {
			return fmt.Errorf("%s has not been ready for minReadySeconds", o.name)
		}
	}
	if left := count(others, pod.votes); p.votes() && left <= r.voters/2 {
		return fmt.Errorf("only %d of %d voters would be left", left, r.voters)
	}
	if p.serves() && count(others, pod.serves) == 0 {
		return errors.New("it has the last working model server")
	}
	return nil
}

// mayShrink returns why the leaving pods are still needed, or nil.
func (r release) mayShrink(leaving []string) error {
	leaves := func(p pod) bool { return slices.Contains(leaving, p.name) }
	if count(r.pods, func(p pod) bool { return leaves(p) && (p.voter || !p.neverReady) }) == 0 {
		return nil
	}
	if r.voters == 0 {
		return errors.New("the cluster has no leader, or cannot be reached")
	}
	for _, p := range r.pods {
		if !leaves(p) && !p.healthy() {
			return fmt.Errorf("%s would remain, but it or its model server is not ready", p.name)
		}
	}
	return nil
}

func count(pods []pod, matches func(pod) bool) (n int) {
	for _, p := range pods {
		if matches(p) {
			n++
		}
	}
	return n
}
