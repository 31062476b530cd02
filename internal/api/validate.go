// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The limits of this package beside those of package hastate.
const (
	maxPage        = 1000
	defaultPage    = 100
	defaultHistory = 20
)

func invalid(format string, args ...any) error {
	return fmt.Errorf("%w: %s", hastate.ErrInvalid, fmt.Sprintf(format, args...))
}

func notFound(format string, args ...any) error {
	return fmt.Errorf("%w: %s", hastate.ErrNotFound, fmt.Sprintf(format, args...))
}

// first returns the first error.
func first(errs ...error) error {
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

func checkText(field, v string, maximum int) error { return state.CheckText(field, v, maximum) }

func checkName(field, v string, maximum int) error { return state.CheckName(field, v, maximum) }

func checkNodeID(v string) error { return checkName("node id", v, hastate.MaxNameBytes) }

// groupName is the name of a group as asked for: the default group if it is
// empty.
func groupName(v string) (string, error) {
	if v == "" {
		return hastate.DefaultGroup, nil
	}
	return v, state.CheckGroup(v)
}

// wantsLocal checks a read level.
func wantsLocal(level pb.ReadLevel) (bool, error) {
	switch level {
	case pb.ReadLevel_READ_LEVEL_UNSPECIFIED, pb.ReadLevel_READ_LEVEL_LINEARIZABLE:
		return false, nil
	case pb.ReadLevel_READ_LEVEL_LOCAL:
		return true, nil
	}
	return false, invalid("level %d is not known: use READ_LEVEL_LINEARIZABLE or READ_LEVEL_LOCAL", level)
}

func checkRequestID(r *pb.RequestId) error {
	switch {
	case r == nil:
		return nil
	case r.GetClient() == 0 || r.GetSeq() == 0:
		return invalid("request: client and seq must not be 0; client comes from OpenClient, seq counts from 1")
	case r.GetAckedBelow() > r.GetSeq():
		return invalid("request: acked_below %d is above seq %d: a request cannot acknowledge itself",
			r.GetAckedBelow(), r.GetSeq())
	}
	return nil
}

func checkModelRef(ref *pb.ModelRef) error { return state.CheckModelRef(ref) }

func millis(ms uint64) time.Duration { return time.Duration(ms) * time.Millisecond }

func checkPolicy(p *pb.GroupPolicy) error {
	if p == nil {
		return nil
	}
	for _, t := range []struct {
		name string
		ms   uint64
		max  uint64
	}{
		{"calm_ms", p.GetCalmMs(), hastate.MaxPolicyMillis},
		{"drain_ms", uint64(p.GetDrainMs()), hastate.MaxDrainMillis},
		{"promote_timeout_ms", uint64(p.GetPromoteTimeoutMs()), hastate.MaxPolicyMillis},
	} {
		if t.ms > t.max {
			return &hastate.LimitError{Limit: t.name, Maximum: t.max, Actual: t.ms}
		}
	}
	return checkText("preferred_zone", p.GetPreferredZone(), hastate.MaxNameBytes)
}

// checkOp checks one session operation, fills in the default group and takes
// out the request id, which belongs to the whole. It returns group and epoch.
func checkOp(op *pb.SessionOp) (group string, epoch uint64, err error) {
	switch o := op.GetOp().(type) {
	case *pb.SessionOp_Put:
		return checkPut(o.Put)
	case *pb.SessionOp_Append:
		a := o.Append
		a.Request = nil
		a.Group, err = groupName(a.GetGroup())
		if err != nil {
			return "", 0, err
		}
		return a.GetGroup(), a.GetEpoch(), first(checkValue(a.GetData()), checkSessionID(a.GetId()),
			checkText("owner", a.GetOwner(), hastate.MaxTextBytes), state.CheckLabels(a.GetLabels()))
	case *pb.SessionOp_Delete:
		o.Delete.Request = nil
		o.Delete.Group, err = groupName(o.Delete.GetGroup())
		return o.Delete.GetGroup(), o.Delete.GetEpoch(), first(err, checkSessionID(o.Delete.GetId()))
	case *pb.SessionOp_Touch:
		o.Touch.Request = nil
		o.Touch.Group, err = groupName(o.Touch.GetGroup())
		return o.Touch.GetGroup(), o.Touch.GetEpoch(), first(err, checkSessionID(o.Touch.GetId()))
	}
	return "", 0, invalid("an operation must be one of put, append, delete and touch")
}

func checkSessionID(id string) error { return checkName("session id", id, hastate.MaxSessionIDBytes) }

// checkValue refuses a value that no group allows.
func checkValue(value []byte) error {
	if len(value) <= hastate.MaxSessionValueBytes {
		return nil
	}
	return &hastate.LimitError{
		Limit:   "bytes of the session value",
		Maximum: hastate.MaxSessionValueBytes,
		Actual:  uint64(len(value)),
	}
}

func checkPut(p *pb.PutRequest) (group string, epoch uint64, err error) {
	s := p.GetSession()
	if s == nil {
		return "", 0, invalid("session is missing")
	}
	p.Request = nil
	if p.GetEpoch() != 0 {
		// The log has the token in the session, where every release reads it.
		s.Epoch = p.GetEpoch()
		p.Epoch = 0
	}
	s.Group, err = groupName(s.GetGroup())
	if err != nil {
		return "", 0, err
	}
	err = checkValue(s.GetValue())
	if p.GetIfAbsent() && p.GetIfRevision() != 0 {
		err = first(err, invalid("if_absent and if_revision are mutually exclusive"))
	}
	return s.GetGroup(), s.GetEpoch(), first(err, state.CheckSession(s))
}

// checkOps checks operations that are done atomically.
func checkOps(ops []*pb.SessionOp) (group string, epoch uint64, err error) {
	if len(ops) == 0 {
		return "", 0, invalid("there is no operation")
	}
	if len(ops) > hastate.MaxBatchOps {
		return "", 0, &hastate.LimitError{
			Limit:   "operations of a batch",
			Maximum: hastate.MaxBatchOps,
			Actual:  uint64(len(ops)),
		}
	}
	for i, op := range ops {
		g, e, err := checkOp(op)
		switch {
		case err != nil && len(ops) > 1:
			return "", 0, fmt.Errorf("operation %d: %w", i, err)
		case err != nil:
			return "", 0, err
		case i > 0 && g != group:
			return "", 0, invalid("operation %d is for group %q, the first is for %q: a batch must use one group",
				i, g, group)
		}
		group = g
		epoch = max(epoch, e)
	}
	return group, epoch, nil
}

func checkModel(m *pb.ModelVersion) error {
	if m == nil {
		return invalid("model is missing")
	}
	return state.CheckModel(m)
}
