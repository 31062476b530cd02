// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// minReadPatience is how long the reads of a stream wait, at least, for a leader that
// confirms them. Then the client is told, before it takes this node for hung: another may
// know one.
const minReadPatience = 300 * time.Millisecond

// maxStateWait is how long confirmed reads wait, at most, for the state of this node to get
// that far. One that is further behind had better be left.
const maxStateWait = 500 * time.Millisecond

// pipelineRead is a linearizable get that waits.
type pipelineRead struct {
	id   uint64
	size int
	get  *pb.GetRequest
}

// get answers a read, or keeps it for the reader if the leader has to confirm it.
func (p *pipeline) get(item *pb.PipelineItem, size int) {
	r := pipelineRead{id: item.GetId(), size: size, get: item.GetGet()}
	group, err := groupName(r.get.GetGroup())
	err = first(err, checkSessionID(r.get.GetId()))
	if item.GetRequest() != nil || len(item.GetOps()) > 0 {
		err = first(err, invalid("an item with a get must not have a request or operations"))
	}
	local, wrong := wantsLocal(r.get.GetLevel())
	if err = first(err, wrong, p.groups.Allow(group)); err != nil {
		p.answer(r.id, size, nil, err, true)
		return
	}
	r.get.Group = group
	if local {
		fresh := p.s.freshness()
		p.found(r, &fresh)
		return
	}
	p.mu.Lock()
	p.reads = append(p.reads, r)
	p.mu.Unlock()
	retry.Wake(p.reader)
}

// read answers what get has kept, until the stream ends. All that has come in while
// others were confirmed shares the next confirmation.
func (p *pipeline) read() {
	for {
		select {
		case <-p.reader:
		case <-p.stream.Context().Done():
			return
		}
		reads, end := p.takeReads()
		if len(reads) > 0 {
			err := p.s.confirm(p.stream.Context())
			for _, r := range reads {
				if err != nil {
					p.answer(r.id, r.size, nil, err, false)
				} else {
					p.found(r, nil)
				}
			}
		}
		if end {
			return
		}
	}
}

// confirm makes the local state fit for linearizable reads. ErrNoLeader: the client should ask
// another node.
func (s *Services) confirm(ctx context.Context) error {
	// Answers to heartbeats may take half a heartbeat timeout.
	patience := max(minReadPatience, 3*s.cfg.Profile.Heartbeat/4)
	if _, leads := s.leader(); leads { // no other node is further
		return s.cfg.Reader.ReadWithin(ctx, patience)
	}
	limited, cancel := context.WithTimeout(ctx, patience+maxStateWait)
	defer cancel()
	err := s.cfg.Reader.ReadWithin(limited, patience)
	if err != nil && limited.Err() != nil && ctx.Err() == nil {
		return &hastate.NotLeaderError{}
	}
	return err
}

// takeReads takes what waits. end: nothing comes after it.
func (p *pipeline) takeReads() (reads []pipelineRead, end bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	reads = p.reads
	p.reads = nil
	return reads, p.closed
}

// found answers a read with what the state has now. It waits until the client has taken
// in enough of what it was sent: values must not pile up here.
func (p *pipeline) found(r pipelineRead, local *freshness) {
	p.mu.Lock()
	for !p.aborted && p.replyBytes >= maxPipelineBytes {
		p.room.Wait()
	}
	aborted := p.aborted
	p.mu.Unlock()
	if aborted {
		return
	}
	session, ok, err := p.s.cfg.State.Session(r.get.GetGroup(), r.get.GetId())
	if err == nil && !ok {
		err = noSession(r.get)
	}
	if err != nil {
		p.answer(r.id, r.size, nil, err, false)
		return
	}
	if offset := r.get.GetOffset(); offset > 0 {
		// Only the tail is counted while it waits, so it must not keep the whole value in memory.
		session = proto.CloneOf(fromOffset(session, offset))
	}
	got := &pb.GetResponse{Session: session, Staleness: p.s.staleness(local)}
	p.reply(r.size, &pb.PipelineResult{Id: r.id, Get: got})
}
