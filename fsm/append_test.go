// SPDX-License-Identifier: Apache-2.0

package fsm

import (
	"bytes"
	"math/rand/v2"
	"sync"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Values share memory, so whoever has one must never see it change: neither by what follows, nor by
// what was refused.
func TestAppend_ValuesStayAsTheyWere(t *testing.T) {
	m := newMachine(t)
	random := rand.New(rand.NewPCG(1, 2))
	type seen struct{ value, copied []byte }
	var all []seen
	var readers sync.WaitGroup
	for range 2000 {
		id := string(rune('a' + random.IntN(3)))
		value, end := valueOf(t, m, id)
		data := bytes.Repeat([]byte{byte(random.Uint32())}, random.IntN(20))
		op := opAppend(&pb.AppendRequest{
			Group:      "g",
			Id:         id,
			Offset:     end,
			Data:       data,
			TrimBefore: end - uint64(random.IntN(len(value)+1)),
		})
		expected := append(bytes.Clone(value[uint64(len(value))-(end-op.GetAppend().GetTrimBefore()):]), data...)
		switch random.IntN(12) {
		case 0:
			must(t, m, sessions(opPut(&pb.PutRequest{Session: &pb.Session{Group: "g", Id: id, Value: data}})))
			continue
		case 1:
			must(t, m, sessions(opTouch(&pb.TouchRequest{Group: "g", Id: id})), sessions(op))
		case 2:
			want(t, apply(t, m, sessions(op, opTouch(&pb.TouchRequest{Group: "g", Id: "missing"}))), codeNotFound)
			continue
		case 3:
			flush(t, m)
			fallthrough
		default:
			must(t, m, sessions(op))
		}
		got, _ := valueOf(t, m, id)
		if !bytes.Equal(got, expected) {
			t.Fatalf("the session has %v, want %v", got, expected)
		}
		all = append(all, seen{got, bytes.Clone(got)})
		readers.Go(func() { _ = bytes.Clone(got) }) // for the race detector
	}
	readers.Wait()
	for i, s := range all {
		if !bytes.Equal(s.value, s.copied) {
			t.Fatalf("value %d was %v and is %v", i, s.copied, s.value)
		}
	}
}
