// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This file adds the digest from the model registry to what a model server reports.

// registered is an instance whose server may not show the digest of its model: most do not. The
// registry knows that of a version, and which version it is says the server (Triton), the node that
// has started it with one, or the configuration.
type registered struct {
	Instance
	// find looks into the registry.
	find func(name, version string) (*pb.ModelVersion, bool)
	// started is the version that the configuration says the server was started with; nil: it says
	// none.
	started *pb.ModelRef
	// newest is what was found last: a version never changes, and the state may take as long to
	// read as a disk hangs.
	newest atomic.Pointer[pb.ModelRef]
}

// WithDigests returns in with digests looked up by find. started is the version that it was started with,
// or nil.
func WithDigests(
	in Instance,
	find func(name, version string) (*pb.ModelVersion, bool),
	started *pb.ModelRef,
) Instance {
	return &registered{Instance: in, find: find, started: started}
}

// known completes what a server shows of its model.
func (r *registered) known(shown *pb.ModelRef) *pb.ModelRef {
	if shown.GetDigest() != "" {
		return shown
	}
	if ref := r.lookUp(shown); ref != nil {
		return ref
	}
	if ref := r.lookUp(r.started); ref != nil {
		return ref
	}
	if r.started != nil {
		return r.started
	}
	return shown
}

// lookUp finds the digest of a version, nil if it is not registered.
func (r *registered) lookUp(ref *pb.ModelRef) *pb.ModelRef {
	if ref.GetVersion() == "" {
		return nil
	}
	if last := r.newest.Load(); last.GetName() == ref.GetName() && last.GetVersion() == ref.GetVersion() {
		return last
	}
	m, found := r.find(ref.GetName(), ref.GetVersion())
	if !found {
		return nil
	}
	r.newest.Store(m.GetRef())
	return m.GetRef()
}

// Watch implements Instance.
func (r *registered) Watch(ctx context.Context, report func(Status)) error {
	return r.Instance.Watch(ctx, func(s Status) {
		if s.Started != nil {
			s.Started = r.known(s.Started)
		}
		switch s.State {
		case pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_WARM,
			pb.InstanceState_INSTANCE_STATE_DRAINING:
			s.Model = r.known(s.Model)
			if r.started != nil && s.Model.GetDigest() == "" {
				s.Reason = strings.TrimSuffix(
					fmt.Sprintf("the model server was started with %s:%s, which is not registered: "+
						"run hactl model register; %s",
						r.started.GetName(), r.started.GetVersion(), s.Reason),
					"; ",
				)
			}
		}
		report(s)
	})
}

// Promote implements Instance.
func (r *registered) Promote(ctx context.Context, p Promotion) (*pb.ModelRef, error) {
	served, err := r.Instance.Promote(ctx, p)
	if err != nil {
		return nil, err
	}
	return r.known(served), nil
}

// Load implements Instance. A server that says only a name may take another version of
// that for its own.
func (r *registered) Load(ctx context.Context, m *pb.ModelRef) error {
	if want := m.GetDigest(); r.started == nil || want == "" || want == r.known(nil).GetDigest() {
		return r.Instance.Load(ctx, m)
	}
	return fmt.Errorf(
		"%w with %s:%s, and its node with --instance-version %s:%s ({version} in the COMMAND of hanode run does both)",
		ErrRestart,
		m.GetName(), m.GetVersion(), m.GetName(), m.GetVersion(),
	)
}
