// SPDX-License-Identifier: Apache-2.0

package propose

import (
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// TestNewItem_KeepsWhatItCounts: small commands in the memory of large ones made a full queue take
// several times its limit.
func TestNewItem_KeepsWhatItCounts(t *testing.T) {
	for range 100 { // A pool may forget.
		for _, size := range []int{maxSpareBytes / 2, 50} {
			put := &pb.SessionOp{
				Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Value: make([]byte, size)}}},
			}
			it, err := newItem(
				&pb.Command{Op: &pb.Command_Sessions{Sessions: &pb.SessionOps{Ops: []*pb.SessionOp{put}}}},
				time.Time{},
				nil,
			)
			if err != nil {
				t.Fatal(err)
			}
			if kept := cap(*it.data); kept > 2*it.size+spareSlack {
				t.Fatalf("it is counted for %d bytes, and keeps %d", it.size, kept)
			}
			encodeEntry(0, []*item{it})
		}
	}
}
