// SPDX-License-Identifier: Apache-2.0

package api

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// scribbler changes a few sessions at random, and remembers each revision.
type scribbler struct {
	t       *testing.T
	service pb.SessionServiceClient
	random  *rand.Rand
	history map[uint64]*pb.Session
	now     map[string]*pb.Session
	newest  uint64
}

func (s *scribbler) write(ctx context.Context) {
	id := fmt.Sprint(s.random.IntN(4))
	end := state.SessionEnd(s.now[id])
	data := fmt.Appendf(nil, "%x", s.random.Uint32())
	var err error
	switch n := s.random.IntN(20); {
	case n == 0: // longer than before, so that only its history tells it from an append
		value := fmt.Appendf(nil, "%0*x", int(end)+8, s.random.Uint32())
		_, err = s.service.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: id, Value: value}})
	case n == 1:
		_, err = s.service.Delete(ctx, &pb.DeleteRequest{Id: id})
	case n == 2 && end > 0:
		_, err = s.service.Touch(ctx, &pb.TouchRequest{Id: id})
	case n == 3:
		trim := s.random.Uint64N(end + uint64(len(data)))
		_, err = s.service.Append(ctx, &pb.AppendRequest{Id: id, Offset: end, Data: data, TrimBefore: trim})
	default:
		_, err = s.service.Append(ctx, &pb.AppendRequest{Id: id, Offset: end, Data: data})
	}
	if err != nil {
		s.t.Fatal(err)
	}
	got, _ := s.service.Get(ctx, &pb.GetRequest{Id: id}) // it may be gone
	s.now[id] = got.GetSession()
	s.history[got.GetSession().GetRevision()] = got.GetSession()
	s.newest = max(s.newest, got.GetSession().GetRevision())
}

// assembler joins appended bytes, and compares each result with what was written.
type assembler struct {
	*scribbler
	values   map[string]*pb.Session
	appended int
}

func (a *assembler) take(e *pb.SessionEvent) {
	x := e.GetSession()
	if e.GetAppended() {
		a.appended++
		old := a.values[x.GetId()]
		if old == nil || state.SessionEnd(old) != x.GetBaseOffset() {
			a.t.Fatalf("%v does not continue %v", e, old)
		}
		value := append(old.GetValue(), x.GetValue()...)[e.GetTrimBefore()-old.GetBaseOffset():]
		x = &pb.Session{Id: x.GetId(), Value: value, BaseOffset: e.GetTrimBefore()}
	}
	a.values[x.GetId()] = x
	want := a.history[e.GetRevision()]
	if string(x.GetValue()) != string(want.GetValue()) || x.GetBaseOffset() != want.GetBaseOffset() {
		a.t.Fatalf("revision %d is %v, want %v", e.GetRevision(), x, want)
	}
}

// Small windows make the node merge changes and cut messages short, also while it lists.
func TestWatchAppends_AddUpToTheValues(t *testing.T) {
	service := pb.NewSessionServiceClient(newMachineRig(t).conn)
	ctx := timed(t)
	s := &scribbler{
		t: t, service: service, random: rand.New(rand.NewPCG(1, 2)),
		history: map[uint64]*pb.Session{}, now: map[string]*pb.Session{},
	}
	stream, err := service.SharedWatch(ctx)
	if err != nil {
		t.Fatal(err)
	}
	send := func(req *pb.SharedWatchRequest) {
		if err := stream.Send(req); err != nil {
			t.Fatal(err)
		}
	}
	a := &assembler{scribbler: s, values: map[string]*pb.Session{}}
	var id, after uint64
	for round := range 400 {
		for range 5 {
			s.write(ctx)
		}
		if round%20 == 0 { // resume, or every other time start over
			if round%40 == 0 {
				after = 0
			}
			id++
			watch := &pb.WatchSessionsRequest{Appends: true, AfterRevision: after}
			send(&pb.SharedWatchRequest{End: []uint64{id - 1}, Begin: []*pb.SharedWatchBegin{{Id: id, Watch: watch}}})
		}

		// Make sure that there is an event, and read exactly one.
		for before := s.newest; s.newest == before; {
			s.write(ctx)
		}
		send(&pb.SharedWatchRequest{More: []*pb.SharedWatchMore{{Id: id, Bytes: 1}}})
		for taken := uint64(0); taken == 0; {
			res, err := stream.Recv()
			if err != nil {
				t.Fatal(err)
			}
			for _, n := range res.GetNotices() {
				if n.GetIds()[0] == id {
					after = max(after, n.GetRevision())
				}
				if n.GetEvent() != nil {
					a.take(n.GetEvent())
					taken = n.GetBytes()
					send(&pb.SharedWatchRequest{More: []*pb.SharedWatchMore{{Id: id, Bytes: taken - 1}}})
				}
			}
		}
	}
	if a.appended < 100 {
		t.Errorf("only %d events had just the appended bytes", a.appended)
	}
}

func TestTails_AreBoundedForAStream(t *testing.T) {
	total := 0
	first := &tails{byID: map[string]tail{}, total: &total}
	second := &tails{byID: map[string]tail{}, total: &total}
	for i := range maxTails {
		e := &pb.SessionEvent{Revision: uint64(i + 1), Session: &pb.Session{Id: fmt.Sprint(i)}}
		first.sending(e)
		second.sending(e)
	}
	if kept := len(first.byID) + len(second.byID); kept != maxTails || total != kept {
		t.Errorf("%d are kept, and %d counted", kept, total)
	}
	first.close()
	second.close()
	if total != 0 {
		t.Errorf("%d are counted after the end", total)
	}
}
