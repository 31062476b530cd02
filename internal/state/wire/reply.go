// SPDX-License-Identifier: Apache-2.0

package wire

import (
	"google.golang.org/protobuf/encoding/protowire"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The functions here append one result of a pb.PipelineResponse. Any number of them in a row is
// such a message.

// AppendDone appends the result of an item whose operations were done.
func AppendDone(b []byte, id uint64, ops []*pb.SessionOpResult) []byte {
	size := sizeNumber(id)
	for _, op := range ops {
		size += sizeNested(sizeOpResult(op) + len(unknown(op)))
	}
	b = appendNumber(beginNested(b, responseResults, size), replyID, id)
	for _, op := range ops {
		newer := unknown(op) // The leader may be a newer program.
		b = append(appendOpResult(beginNested(b, replyResults, sizeOpResult(op)+len(newer)), op), newer...)
	}
	return b
}

// BeginFound appends the result of a get, but for the encoded session, which has sessionBytes and
// must follow. So that it can, staleness comes before it, unlike with the library. That is this
// program's own, or nil.
func BeginFound(b []byte, id uint64, staleness *pb.Staleness, sessionBytes int) []byte {
	contact := staleness.GetLeaderContactMs()
	leaderKnown := protowire.EncodeBool(staleness.GetLeaderKnown())
	stalenessSize := sizeNumber(contact) + sizeNumber(leaderKnown)
	getSize := sizeNested(sessionBytes)
	if staleness != nil {
		getSize += sizeNested(stalenessSize)
	}
	b = appendNumber(beginNested(b, responseResults, sizeNumber(id)+sizeNested(getSize)), replyID, id)
	b = beginNested(b, replyGet, getSize)
	if staleness != nil {
		b = appendNumber(beginNested(b, getStaleness, stalenessSize), stalenessContact, contact)
		b = appendNumber(b, stalenessKnown, leaderKnown)
	}
	return beginNested(b, getSession, sessionBytes)
}
