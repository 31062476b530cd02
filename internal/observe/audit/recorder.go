// SPDX-License-Identifier: Apache-2.0

// Package audit records who changed the cluster: in the log of the node that received the request
// and, for administrative changes, in the replicated audit trail.
package audit

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxPending bounds the entries that wait for a quorum.
	maxPending = 1024
	// Refusals are logged at this rate per second, with this burst. The next line counts the rest.
	refusalRate, refusalBurst = 10, 100
)

// State is the part of *fsm.Machine that this package reads.
type State interface {
	FeatureLevel() uint32
	Audit(q fsm.AuditQuery) (entries []*pb.AuditEntry, next uint64)
}

// Call is a finished request.
type Call struct {
	// Method is the full gRPC method name.
	Method string
	// Change is true for an administrative change, which also goes to the replicated trail.
	Change bool
	Who    auth.Principal
	From   string
	// Request may be nil.
	Request proto.Message
	Err     error
}

// Recorder records calls. It is safe for concurrent use.
type Recorder struct {
	nodeID string
	state  State
	log    *slog.Logger

	refusals   *rate.Limiter
	suppressed atomic.Uint64
	wake       chan struct{}

	mu      sync.Mutex
	pending []*pb.AuditEntry // oldest first
}

// NewRecorder returns a Recorder. Its entries reach the trail while Run runs.
func NewRecorder(nodeID string, state State, log *slog.Logger) *Recorder {
	return &Recorder{
		nodeID:   nodeID,
		state:    state,
		log:      log,
		refusals: rate.NewLimiter(refusalRate, refusalBurst),
		wake:     make(chan struct{}, 1),
	}
}

// Record logs a call and queues it for the trail. It never waits for the cluster. A refused call
// is only logged, so that a caller without rights cannot push changes out of the trail. So is
// a call that found no leader: it changed nothing, and clients repeat it throughout an outage.
func (r *Recorder) Record(c Call) {
	code := status.Code(c.Err)
	refused := code == codes.PermissionDenied || code == codes.Unauthenticated
	if refused && !r.refusals.Allow() {
		r.suppressed.Add(1)
		return
	}
	e := &pb.AuditEntry{
		UnixMs:  time.Now().UnixMilli(),
		Who:     strings.ToValidUTF8(c.Who.Name, "?"),
		Role:    string(c.Who.Role),
		From:    c.From,
		Node:    r.nodeID,
		Action:  strings.TrimPrefix(c.Method, "/hastate.v1."),
		Target:  describe(c.Request),
		Outcome: code.String(), // an error text can quote the request
	}
	if action, target, ok := describeFleetCommand(c.Request); ok {
		e.Action = action
		e.Target = target
	}
	cause := hastate.FromStatus(c.Err)
	leaderless := false
	if errors.Is(cause, hastate.ErrOutcomeUnknown) {
		e.Outcome = "OutcomeUnknown"
	} else {
		leaderless = errors.Is(cause, hastate.ErrNotLeader) || errors.Is(cause, hastate.ErrNoLeader)
	}
	attrs := []any{
		"who", e.Who, "role", e.Role, "certificate", c.Who.CertID, "from", e.From, "action", e.Action, "target",
		e.Target, "outcome", e.Outcome,
	}
	if refused {
		r.log.Warn("audit",
			append(attrs, "reason", status.Convert(c.Err).Message(), "suppressed", r.suppressed.Swap(0))...)
		return
	}
	r.log.Info("audit", attrs...)
	if c.Change && !leaderless && r.state.FeatureLevel() >= feature.Level2 {
		r.enqueue(e)
	}
}

func (r *Recorder) enqueue(e *pb.AuditEntry) {
	r.mu.Lock()
	full := len(r.pending) >= maxPending
	if !full {
		r.pending = append(r.pending, e)
	}
	r.mu.Unlock()
	if full {
		r.log.Warn("the audit queue is full: this entry is only in this log", "action", e.Action, "limit", maxPending)
	}
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// Run moves queued entries to the replicated trail until ctx ends or a proposal fails. Entries stay
// queued for the next Run. read returns when the local state has every committed entry.
func (r *Recorder) Run(
	ctx context.Context,
	read func(context.Context) error,
	propose func(context.Context, *pb.Command) error,
) error {
	for retried := true; ; retried = false {
		r.mu.Lock()
		batch := slices.Clone(r.pending[:min(len(r.pending), fsm.MaxAuditBatch)])
		r.mu.Unlock()
		taken := len(batch)
		if retried && taken > 0 {
			// The next leader may still commit the proposal that failed.
			if err := read(ctx); err != nil {
				return fmt.Errorf("check whether %d audit entries are stored: %w", taken, err)
			}
			batch = slices.DeleteFunc(batch, r.stored)
		}
		if len(batch) > 0 {
			err := propose(ctx, &pb.Command{Op: &pb.Command_AppendAudit{AppendAudit: &pb.AppendAudit{Entries: batch}}})
			if err != nil {
				return fmt.Errorf("store %d audit entries: %w", len(batch), err)
			}
		}
		r.mu.Lock()
		r.pending = slices.Delete(r.pending, 0, taken)
		more := len(r.pending) > 0
		r.mu.Unlock()
		if !more {
			select {
			case <-r.wake:
			case <-ctx.Done():
				return nil
			}
		}
	}
}

// stored reports whether a proposal with an unknown outcome has put e into the trail.
func (r *Recorder) stored(e *pb.AuditEntry) bool {
	found, _ := r.state.Audit(fsm.AuditQuery{SinceUnixMs: e.UnixMs, UntilUnixMs: e.UnixMs + 1})
	return slices.ContainsFunc(found, func(f *pb.AuditEntry) bool {
		return f.UnixMs == e.UnixMs &&
			f.Node == e.Node &&
			f.From == e.From &&
			f.Action == e.Action &&
			f.Target == e.Target
	})
}
