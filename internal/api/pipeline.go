// SPDX-License-Identifier: Apache-2.0

package api

import (
	"errors"
	"io"
	"sync"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxPipelineItems bounds one PipelineRequest.
	maxPipelineItems = 1024
	// maxPipelineOpen and maxPipelineBytes bound what is under way on one
	// stream. Beyond them the stream is not read.
	maxPipelineOpen  = 4096
	maxPipelineBytes = 16 << 20
	// resultBytes is about what the result of an operation takes, which may be ten times the
	// operation.
	resultBytes = 80
	// The field numbers of PipelineRequest.items and PipelineItem.id.
	pipelineItemsField, pipelineItemIDField = 1, 1
)

var (
	pipelineItemCount  = countPlan{pipelineItemsField: {limit: limitOf("hastate.v1.PipelineRequest.items")}}
	pipelineItemCounts = planOf((&pb.PipelineItem{}).ProtoReflect().Descriptor())
)

// pipeline is one Pipeline stream.
type pipeline struct {
	s      *Services
	stream pb.SessionService_PipelineServer
	groups rpc.ItemCheck
	// wake has room for one token: there is something to send, or the end.
	wake chan struct{}

	// mu guards the fields below; room is signalled when open or bytes fall, or
	// when the stream ends.
	mu   sync.Mutex
	room *sync.Cond
	// open counts the items whose results the sender has not taken.
	open int
	// bytes is the size of those results.
	bytes int
	// out are the results that the sender has not taken, replyBytes how long they are.
	out        []replies
	replyBytes int
	// reads wait for the next confirmation of the leader.
	reads []pipelineRead
	// closed is set once the client sends no more.
	closed bool
	// aborted is set if it does not receive either.
	aborted bool
	// reader has room for one token: there is something to read, or the end.
	reader chan struct{}
}

func (x *sessionServer) Pipeline(stream pb.SessionService_PipelineServer) error {
	p := &pipeline{
		s:      x.s,
		stream: stream,
		groups: rpc.GroupCheck(stream.Context()),
		wake:   make(chan struct{}, 1),
		reader: make(chan struct{}, 1),
	}
	p.room = sync.NewCond(&p.mu)
	var both sync.WaitGroup
	both.Go(p.send)
	both.Go(p.read)
	err := p.receive()
	p.close(err != nil)
	both.Wait()
	return err
}

// receive proposes what comes in; nil when the client has closed its half.
func (p *pipeline) receive() error {
	for {
		err := receiveRaw(p.stream.RecvMsg, p.startItems)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// startItems starts the items of an encoded PipelineRequest. It decodes one at a time, so that
// the stream's limits bound the memory, and an item over a limit fails alone. It returns io.EOF
// if the stream has ended meanwhile.
func (p *pipeline) startItems(message []byte) error {
	if err := pipelineItemCount.check(message); err != nil {
		return err
	}
	for f := range wireFields(message) {
		if f.err != nil {
			return undecodable(f.err)
		}
		if f.number != pipelineItemsField || f.kind != protowire.BytesType {
			continue
		}
		if err := pipelineItemCounts.check(f.value); err != nil {
			if !p.admit(resultBytes) {
				return io.EOF
			}
			p.answer(pipelineItemID(f.value), resultBytes, nil, err, true)
			continue
		}
		item := &pb.PipelineItem{}
		if err := proto.Unmarshal(f.value, item); err != nil {
			return undecodable(err)
		}
		size := len(f.value) + resultBytes*len(item.GetOps())
		switch {
		case !p.admit(size):
			return io.EOF
		case item.GetGet() != nil:
			p.get(item, size)
		default:
			p.propose(item, size)
		}
	}
	return nil
}

// pipelineItemID reads only the ID of an encoded PipelineItem.
func pipelineItemID(item []byte) (id uint64) {
	for f := range wireFields(item) {
		if f.number == pipelineItemIDField && f.kind == protowire.VarintType {
			id, _ = protowire.ConsumeVarint(f.value)
		}
	}
	return id
}

// propose starts one item; its result comes whenever it is there.
func (p *pipeline) propose(item *pb.PipelineItem, size int) {
	id := item.GetId()
	group, epoch, err := checkOps(item.GetOps())
	if err != nil {
		// The state machine refuses all that is refused here, so that no other attempt
		// can have been applied.
		p.answer(id, size, nil, err, true)
		return
	}
	if err := first(p.groups.Allow(group), checkRequestID(item.GetRequest())); err != nil {
		p.answer(id, size, nil, err, false)
		return
	}
	n := len(item.GetOps())
	cmd := sessionCommand(item.GetRequest(), item.GetOps())
	p.s.cfg.Proposer.ProposeAsync(cmd, func(res *pb.Result, err error) {
		if err = first(err, hastate.FromResult(res, group, epoch)); err != nil {
			p.answer(id, size, nil, err, res.GetKept())
			return
		}
		results, err := sessionResults(res, n)
		p.answer(id, size, results, err, res.GetKept())
	})
}

// admit waits for room; false if the stream has ended meanwhile.
func (p *pipeline) admit(size int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for !p.aborted && p.open > 0 && (p.open >= maxPipelineOpen || p.bytes+size > maxPipelineBytes) {
		p.room.Wait()
	}
	p.open++
	p.bytes += size
	return !p.aborted
}

func (p *pipeline) close(aborted bool) {
	p.mu.Lock()
	p.closed = true
	p.aborted = p.aborted || aborted
	p.room.Broadcast()
	p.mu.Unlock()
	retry.Wake(p.wake)
	retry.Wake(p.reader)
}
