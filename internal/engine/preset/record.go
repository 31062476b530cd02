// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"sync/atomic"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// record is what a server has shown since its port refused connections last. Many have one answer,
// "not now", for a model that loads and for trouble of any kind: from one that has served it means
// trouble. A primary that is LOADING was restarted, and loses its lease at once; one that says that
// it has failed is asked again first.
type record struct {
	// served is the newest probe that found it READY, nil if none has.
	served atomic.Pointer[Probe]
}

// settle notes a probe, and returns what it means after those before it.
func (r *record) settle(l Probe) Probe {
	switch {
	case l.Reach == Refused:
		r.served.Store(nil)
	case l.Reach == Answered && l.State == pb.InstanceState_INSTANCE_STATE_READY:
		r.served.Store(&l)
	case l.Reach == Answered &&
		l.State == pb.InstanceState_INSTANCE_STATE_LOADING &&
		len(l.Models) == 0 &&
		r.served.Load() != nil:
		l.State = pb.InstanceState_INSTANCE_STATE_FAILED
	}
	return l
}

// models returns those of the newest probe that found the server READY.
func (r *record) models() []*pb.ModelRef {
	if l := r.served.Load(); l != nil {
		return l.Models
	}
	return nil
}

// scalingProbe is the Probe of a server that is changing its number of workers. It always has a
// model, because a primary that is LOADING without one counts as restarted.
func (r *record) scalingProbe(a *answer, configured string) Probe {
	models := r.models()
	if len(models) == 0 {
		models = []*pb.ModelRef{{Name: configured}}
	}
	return seen(pb.InstanceState_INSTANCE_STATE_LOADING, models, "%s", a)
}

// withoutModelList is the Probe of a healthy server whose model list is unavailable. a is the
// response to that request, or nil if there was none.
func (r *record) withoutModelList(a *answer) Probe {
	l := seen(pb.InstanceState_INSTANCE_STATE_READY, r.models(), "the server is healthy, but does not list its models")
	l.Warning = "cannot list its models: no response"
	if a != nil {
		l.Warning = "cannot list its models: " + a.String()
	}
	return l
}
