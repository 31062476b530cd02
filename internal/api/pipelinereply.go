// SPDX-License-Identifier: Apache-2.0

package api

import (
	"runtime"
	"strings"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// maxReplyBytes bounds the results of one PipelineResponse, unless a single one is larger.
const maxReplyBytes = 1 << 20

// replies are the results of one PipelineResponse.
type replies struct {
	results []*pb.PipelineResult
	// bytes is their encoded length.
	bytes int
	// size is the size that their items were counted as.
	size int
}

// answer is the result of operations. settled: an error is that of all attempts.
func (p *pipeline) answer(id uint64, size int, results []*pb.SessionOpResult, err error, settled bool) {
	if err != nil {
		p.reply(size, refusal(id, err, settled))
		return
	}
	p.reply(size, &pb.PipelineResult{Id: id, Results: results})
}

// refusal is the result of an item that has failed.
func refusal(id uint64, err error, settled bool) *pb.PipelineResult {
	r := &pb.PipelineResult{Id: id, Settled: settled}
	r.Code, r.Message, r.Details = describe(err)
	return r
}

// describe is what a gRPC status would carry of an error. Its message is made UTF-8, or nobody
// could decode it.
func describe(err error) (code uint32, message string, details [][]byte) {
	st := status.Convert(hastate.ToStatus(err))
	for _, detail := range st.Proto().GetDetails() {
		if b, err := proto.Marshal(detail); err == nil {
			details = append(details, b)
		}
	}
	return uint32(st.Code()), strings.ToValidUTF8(st.Message(), "\uFFFD"), details
}

// reply keeps for the sender the result of an item that was counted as size.
func (p *pipeline) reply(size int, result *pb.PipelineResult) {
	n := 1 + protowire.SizeBytes(proto.Size(result)) // with its tag and length
	defer retry.Wake(p.wake)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.aborted {
		return
	}
	if len(p.out) == 0 || p.out[len(p.out)-1].bytes+n > maxReplyBytes {
		p.out = append(p.out, replies{})
	}
	last := &p.out[len(p.out)-1]
	last.results = append(last.results, result)
	last.bytes += n
	last.size += size
	p.replyBytes += n
}

// send sends what is there, batched, until everything that was received is
// answered or nobody listens.
func (p *pipeline) send() {
	for {
		select {
		case <-p.wake:
		case <-p.stream.Context().Done():
			p.close(true)
			return
		}
		// The results of a log entry come one by one: whoever brings them goes first.
		runtime.Gosched()
		messages, end := p.take()
		for _, batch := range messages {
			msg := &pb.PipelineResponse{LeaderAddress: p.s.leaderElsewhere(), Results: batch.results}
			if p.stream.Send(msg) != nil {
				p.close(true)
				return
			}
		}
		if end {
			return
		}
	}
}

func (p *pipeline) take() (messages []replies, end bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	messages = p.out
	p.out = nil
	p.replyBytes = 0
	for _, batch := range messages {
		p.open -= len(batch.results)
		p.bytes -= batch.size
	}
	p.room.Broadcast()
	return messages, p.aborted || (p.closed && p.open == 0)
}
