// SPDX-License-Identifier: Apache-2.0

package failsafe

import (
	"github.com/hastate/hastate/internal/base/clock"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// servingRequest is the last request of a holder whose lease was still valid.
type servingRequest struct {
	*pb.PromiseRequest
	at clock.Instant
}

func (p *Promises) noteServing(req *pb.PromiseRequest) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if req.GetTtlMs() == 0 {
		p.served[req.GetGroup()] = servingRequest{req, p.cfg.Clock.Now()}
	}
}

// Evidence returns what this voter's promises show about the current epoch of a group. It is never
// nil.
func (p *Promises) Evidence(group string) *pb.LossEvidence {
	p.mu.RLock()
	last, found := p.served[group]
	p.mu.RUnlock()
	if !found {
		return &pb.LossEvidence{}
	}
	if g, _ := p.cfg.State.Group(group); g.GetEpoch() != last.GetEpoch() {
		return &pb.LossEvidence{}
	}
	ago := max(1, clock.Millis(p.cfg.Clock.Now().Sub(last.at)))
	return &pb.LossEvidence{ServedAgoMs: ago, PausedMs: last.GetPausedMs(), ResumedAgoMs: ago + last.GetResumedAgoMs()}
}
