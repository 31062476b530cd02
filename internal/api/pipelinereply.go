// SPDX-License-Identifier: Apache-2.0

package api

import (
	"fmt"
	"runtime"
	"strings"
	"sync"

	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/state/wire"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// maxReplyBytes bounds the results of one PipelineResponse, unless a single one is larger.
	maxReplyBytes = 1 << 20
	// maxSpareBytes bounds a buffer that is used again: a result that waits is counted by its own
	// size, and may be alone in it.
	maxSpareBytes = 64 << 10
	// shortReply is room for the result of one operation, or for that of a get without its session.
	shortReply = 64
)

// buffer is memory that all streams take turns with: an idle one keeps none.
type buffer struct{ bytes []byte }

var spareBuffers = sync.Pool{New: func() any { return &buffer{} }}

func newBuffer() *buffer { return spareBuffers.Get().(*buffer) }

// free gives it to others. Nobody may refer to its bytes any more.
func (b *buffer) free() {
	if cap(b.bytes) <= maxSpareBytes {
		b.bytes = b.bytes[:0]
		spareBuffers.Put(b)
	}
}

// replies are the results of one PipelineResponse, encoded.
type replies struct {
	*buffer
	// items is how many items they respond to.
	items int
	// size is the size that those items were counted as.
	size int
}

// answer is the result of operations. settled: an error is that of all attempts.
func (p *pipeline) answer(id uint64, size int, results []*pb.SessionOpResult, err error, settled bool) {
	if err != nil {
		p.reply(size, refusal(id, err, settled), nil)
		return
	}
	p.reply(size, wire.AppendDone(make([]byte, 0, shortReply), id, results), nil)
}

// refusal is the result of an item that has failed, encoded.
func refusal(id uint64, err error, settled bool) []byte {
	r := &pb.PipelineResult{Id: id, Settled: settled}
	r.Code, r.Message, r.Details = describe(err)
	b, err := proto.Marshal(&pb.PipelineResponse{Results: []*pb.PipelineResult{r}})
	if err != nil {
		panic(fmt.Sprintf("api: a result whose text is UTF-8 cannot be encoded: %v", err))
	}
	return b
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

// reply keeps for the sender a copy of the result of an item that was counted as size. It is
// encoded, and in two parts.
func (p *pipeline) reply(size int, head, tail []byte) {
	defer retry.Wake(p.wake)
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.aborted {
		return
	}
	n := len(head) + len(tail)
	if len(p.out) == 0 || len(p.out[len(p.out)-1].bytes)+n > maxReplyBytes {
		p.out = append(p.out, replies{buffer: newBuffer()})
	}
	last := &p.out[len(p.out)-1]
	last.bytes = append(append(last.bytes, head...), tail...)
	last.items++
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
		for _, results := range messages {
			msg := &pb.PipelineResponse{LeaderAddress: p.s.leaderElsewhere()}
			// They are sent as they are, and are its results to who decodes it.
			msg.ProtoReflect().SetUnknown(results.bytes)
			if p.stream.Send(msg) != nil {
				p.close(true)
				return
			}
			// Send has encoded the message. A stats handler of gRPC could look at it later, but a
			// node has none.
			results.free()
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
	for _, results := range messages {
		p.open -= results.items
		p.bytes -= results.size
	}
	p.room.Broadcast()
	return messages, p.aborted || (p.closed && p.open == 0)
}
