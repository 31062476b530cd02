// SPDX-License-Identifier: Apache-2.0

package client

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The stored layout of a conversation, which contributing/design/conversation-layout.md specifies and
// the Python package shares.
const (
	layoutVersion = 1
	headPrefix    = "conv/"
	chunkBytes    = 64 << 10
	lengthBytes   = 4 // follows each item, so that items can be read from the end
	// A marker with this prefix and value names a generation whose chunks are to be deleted.
	clearPrefix, clearValue = "conv-clear/", "hastate: cleared conversation"
	// One log entry carries at most batchBytes of new chunks, or renews renewChunks.
	batchBytes, renewChunks = 4 * chunkBytes, 32
	// stagedTTL removes the chunks of an append that never commits.
	stagedTTL = 10 * time.Minute
	// keepTTL stands for no TTL, because Touch cannot remove one.
	keepTTL  = 50 * 365 * 24 * time.Hour
	minGrace = 10 * time.Minute
)

// head is the session that says which bytes belong to a conversation.
type head struct {
	Version    int    `json:"version"`
	Generation string `json:"generation"`
	Items      int    `json:"items"`
	Bytes      int    `json:"bytes"`
	// Pops tells a reader that bytes may have been replaced.
	Pops int `json:"pops"`
	// Renewed is when the TTLs of all chunks last started, in Unix milliseconds.
	Renewed int64 `json:"renewed_ms"`

	revision uint64 // 0 if the conversation does not exist
	ttl      time.Duration
	labels   map[string]string
}

func parseHead(s *pb.Session) (head, error) {
	h := head{revision: s.GetRevision(), ttl: time.Duration(s.GetTtlMs()) * time.Millisecond, labels: s.GetLabels()}
	err := json.Unmarshal(s.GetValue(), &h)
	if h.Version > layoutVersion {
		return h, fmt.Errorf("%w: session %q has conversation layout %d: upgrade this client",
			hastate.ErrPrecondition, s.GetId(), h.Version)
	}
	if err != nil ||
		h.Version < 1 ||
		h.Generation == "" ||
		h.Items < 0 ||
		h.Bytes < 0 ||
		h.Bytes > MaxConversationBytes {
		return h, fmt.Errorf("%w: session %q is not a conversation", hastate.ErrPrecondition, s.GetId())
	}
	return h, nil
}

func (h head) chunkPrefix() string  { return "conv-data/" + h.Generation + "/" }
func (h head) chunkID(i int) string { return fmt.Sprintf("%s%04d", h.chunkPrefix(), i) }
func (h head) chunks() int          { return (h.Bytes + chunkBytes - 1) / chunkBytes }

// sameItems reports whether two heads of a conversation stand for the same items.
func (h head) sameItems(other head) bool {
	if h.Items == 0 && other.Items == 0 {
		return true
	}
	return h.Generation == other.Generation && h.Items == other.Items && h.Pops == other.Pops
}

// grace is how much longer chunks live than the head, so that few writes have to renew them.
func (h head) grace() time.Duration { return max(h.ttl/4, minGrace) }

func (h head) chunkTTL() time.Duration {
	if h.ttl == 0 {
		return 0
	}
	return h.ttl + h.grace()
}

func storedSize(items [][]byte) (size int) {
	for _, item := range items {
		size += len(item) + lengthBytes
	}
	return size
}

func encodeItems(items [][]byte) []byte {
	data := make([]byte, 0, storedSize(items))
	for _, item := range items {
		data = binary.BigEndian.AppendUint32(append(data, item...), uint32(len(item)))
	}
	return data
}

func ttlMillis(ttl time.Duration) uint64 {
	return uint64((ttl + time.Millisecond - 1) / time.Millisecond)
}

// putHead is the compare-and-set that guards a batch.
func (c *Conversation) putHead(h head) *pb.SessionOp {
	value, _ := json.Marshal(h) // it has only numbers and a string
	op := c.put(h, headPrefix+c.id, value, h.ttl)
	op.GetPut().IfRevision = h.revision
	op.GetPut().IfAbsent = h.revision == 0
	return op
}

func (c *Conversation) put(h head, id string, value []byte, ttl time.Duration) *pb.SessionOp {
	session := &pb.Session{Id: id, Value: value, Labels: h.labels, TtlMs: ttlMillis(ttl), Epoch: c.opts.Epoch}
	return &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: session}}}
}

func (c *Conversation) touchChunks(h head, from, to int, ttl time.Duration) (ops []*pb.SessionOp) {
	for i := from; i < to; i++ {
		ops = append(ops, &pb.SessionOp{
			Op: &pb.SessionOp_Touch{
				Touch: &pb.TouchRequest{Id: h.chunkID(i), TtlMs: ttlMillis(ttl), Epoch: c.opts.Epoch},
			},
		})
	}
	return ops
}

func (c *Conversation) deleteChunks(h head, from int) (ops []*pb.SessionOp) {
	for i := from; i < h.chunks(); i++ {
		ops = append(ops, c.delete(h.chunkID(i), 0))
	}
	return ops
}

// markCleared has the leader delete the chunks of a generation that no head names anymore.
func (c *Conversation) markCleared(h head) *pb.SessionOp {
	return c.put(head{}, clearPrefix+h.Generation, []byte(clearValue), 0)
}

func (c *Conversation) delete(id string, revision uint64) *pb.SessionOp {
	return &pb.SessionOp{
		Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: id, IfRevision: revision, Epoch: c.opts.Epoch}},
	}
}
