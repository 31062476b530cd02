// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSession_Writes(t *testing.T) {
	r := newRig(t, "n1")
	c := pb.NewSessionServiceClient(r.conn)
	id := &pb.RequestId{Client: 1, Seq: 1}
	res, err := c.Put(t.Context(), &pb.PutRequest{Request: id, Session: &pb.Session{Id: "s"}})
	if err != nil || res.GetRevision() != 8 || res.GetHeader() == nil {
		t.Fatalf("%v, %v", res, err)
	}
	_, err = c.Append(t.Context(), &pb.AppendRequest{Request: id, Group: "g", Id: "s", Data: []byte("x")})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Delete(t.Context(), &pb.DeleteRequest{Request: id, Id: "s"}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Touch(t.Context(), &pb.TouchRequest{Request: id, Id: "s"}); err != nil {
		t.Fatal(err)
	}
	put := r.commands[0]
	if put.GetRequest().GetSeq() != 1 || len(put.GetSessions().GetOps()) != 1 {
		t.Fatalf("proposed %v", put)
	}
	op := put.GetSessions().GetOps()[0].GetPut()
	if op.GetRequest() != nil || op.GetSession().GetGroup() != hastate.DefaultGroup {
		t.Fatalf("proposed operation %v", op)
	}
	if g := r.commands[1].GetSessions().GetOps()[0].GetAppend().GetGroup(); g != "g" {
		t.Fatalf("group %q", g)
	}
}

func TestSession_Refusals(t *testing.T) {
	r := newRig(t, "n1")
	c := pb.NewSessionServiceClient(r.conn)
	big := bytes.Repeat([]byte("x"), hastate.MaxSessionValueBytes+1)
	many := map[string]string{}
	for i := range hastate.MaxMapEntries + 1 {
		many[fmt.Sprint(i)] = ""
	}
	for name, s := range map[string]*pb.Session{
		"none": nil, "no id": {}, "long id": {Id: strings.Repeat("x", 257)}, "control": {Id: "a\nb"},
		"value": {Id: "s", Value: big}, "labels": {Id: "s", Labels: many}, "group": {Id: "s", Group: "\x01"},
	} {
		_, err := c.Put(t.Context(), &pb.PutRequest{Session: s})
		if code := status.Code(err); code != codes.InvalidArgument && code != codes.ResourceExhausted {
			t.Errorf("%s: %v", name, err)
		}
	}
	_, err := c.Append(t.Context(), &pb.AppendRequest{Id: "s", Data: big})
	wantIs(t, err, hastate.ErrLimit)
	_, err = c.Put(t.Context(), &pb.PutRequest{Session: &pb.Session{Id: "s"}, IfAbsent: true, IfRevision: 1})
	wantIs(t, err, hastate.ErrInvalid)
	_, err = c.Batch(t.Context(), &pb.BatchRequest{})
	wantIs(t, err, hastate.ErrInvalid)
	touch := func(group string) *pb.SessionOp {
		return &pb.SessionOp{Op: &pb.SessionOp_Touch{Touch: &pb.TouchRequest{Group: group, Id: "s"}}}
	}
	_, err = c.Batch(t.Context(), &pb.BatchRequest{Ops: []*pb.SessionOp{touch("a"), touch("b")}})
	wantIs(t, err, hastate.ErrInvalid)
	_, err = c.Batch(t.Context(), &pb.BatchRequest{Ops: []*pb.SessionOp{touch("a"), {}}})
	wantIs(t, err, hastate.ErrInvalid)
	if len(r.commands) != 0 {
		t.Fatalf("bad requests were proposed: %v", r.commands)
	}
	// A request id that was used for something else.
	_, err = c.Batch(t.Context(), &pb.BatchRequest{Ops: []*pb.SessionOp{touch("a"), touch("a")}})
	wantIs(t, err, hastate.ErrInvalid)
	// Messages are bounded although the server takes larger ones, for Raft.
	_, err = c.Put(t.Context(), &pb.PutRequest{
		Session: &pb.Session{Id: "s", Value: bytes.Repeat([]byte("x"), hastate.MaxMessageBytes+1)},
	})
	wantIs(t, err, hastate.ErrLimit)
	// What the state machine refuses keeps its type.
	r.lock(func() {
		r.apply = func(*pb.Command) (*pb.Result, error) {
			return &pb.Result{Code: pb.ResultCode_RESULT_CODE_FENCED, Epoch: 9, Holder: "n3"}, nil
		}
	})
	_, err = c.Put(t.Context(), &pb.PutRequest{Session: &pb.Session{Id: "s", Group: "g", Epoch: 5}})
	var fenced *hastate.FencedError
	if !errors.As(hastate.FromStatus(err), &fenced) ||
		fenced.Group != "g" ||
		fenced.Epoch != 5 ||
		fenced.NewestEpoch != 9 {
		t.Fatalf("got %v", err)
	}
}

func TestSession_GetAndList(t *testing.T) {
	r := newRig(t, "n1")
	c := pb.NewSessionServiceClient(r.conn)
	_, err := c.Get(t.Context(), &pb.GetRequest{Id: "s"})
	wantIs(t, err, hastate.ErrNotFound)
	for i := range 10 {
		r.putSession(&pb.Session{
			Group: "default",
			Id:    fmt.Sprintf("s%d", i),
			Value: bytes.Repeat([]byte("v"), 500<<10),
		})
	}
	if res, err := c.Get(t.Context(), &pb.GetRequest{Id: "s3"}); err != nil || res.GetSession().GetId() != "s3" {
		t.Fatalf("%v, %v", res, err)
	}
	var ids []string
	pages := 0
	for req := (&pb.ListRequest{Prefix: "s", PageSize: 7}); ; pages++ {
		res, err := c.List(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range res.GetSessions() {
			ids = append(ids, s.GetId())
		}
		req.PageToken = res.GetNextPageToken()
		if req.PageToken == "" {
			break
		}
	}
	if strings.Join(ids, " ") != "s0 s1 s2 s3 s4 s5 s6 s7 s8 s9" || pages < 2 {
		t.Fatalf("%d pages of %v: pages must be bounded in bytes and leave nothing out", pages, ids)
	}
	_, err = c.List(t.Context(), &pb.ListRequest{PageSize: 5000})
	wantIs(t, err, hastate.ErrLimit)
	_, err = c.List(t.Context(), &pb.ListRequest{PageToken: "%%"})
	wantIs(t, err, hastate.ErrInvalid)
	open, err := c.OpenClient(t.Context(), &pb.OpenClientRequest{Name: "me"})
	if err != nil || open.GetWindow() != hastate.MaxClientWindow || open.GetIdleMs() == 0 {
		t.Fatalf("%v, %v", open, err)
	}
}

func TestSession_CloseClient(t *testing.T) {
	r := newRig(t, "n1")
	c := pb.NewSessionServiceClient(r.conn)
	_, err := c.CloseClient(t.Context(), &pb.CloseClientRequest{})
	wantIs(t, err, hastate.ErrInvalid)
	if _, err := c.CloseClient(t.Context(), &pb.CloseClientRequest{Client: 7, LastSeq: 3}); err != nil {
		t.Fatal(err)
	}
	want := &pb.Expire{Clients: []*pb.Expire_ClientItem{{Client: 7, IfSeq: 3}}}
	if len(r.commands) != 1 || !proto.Equal(r.commands[0].GetExpire(), want) {
		t.Fatalf("proposed %v", r.commands)
	}
}

func item(id uint64, session string) *pb.PipelineItem {
	return &pb.PipelineItem{Id: id, Request: &pb.RequestId{Client: 1, Seq: id}, Ops: []*pb.SessionOp{
		{Op: &pb.SessionOp_Touch{Touch: &pb.TouchRequest{Id: session}}},
	}}
}

func TestSession_Pipeline(t *testing.T) {
	r := newRig(t, "n1")
	r.lock(func() {
		ok := r.apply
		r.apply = func(cmd *pb.Command) (*pb.Result, error) {
			switch cmd.GetSessions().GetOps()[0].GetTouch().GetId() {
			case "conflict":
				return &pb.Result{Code: pb.ResultCode_RESULT_CODE_CONFLICT, ConflictKey: "k", CurrentRevision: 4}, nil
			case "kept":
				return &pb.Result{Code: pb.ResultCode_RESULT_CODE_LIMIT, Limit: "l", Kept: true}, nil
			case "unknown":
				return nil, &hastate.OutcomeUnknownError{Reason: "lost"}
			}
			return ok(cmd)
		}
	})
	p, err := pb.NewSessionServiceClient(r.conn).Pipeline(timed(t))
	if err != nil {
		t.Fatal(err)
	}
	const n = 3000
	go func() {
		for base := 0; base < n; base += 1000 {
			msg := &pb.PipelineRequest{}
			for i := range 1000 {
				msg.Items = append(msg.Items, item(uint64(base+i+1), "s"))
			}
			_ = p.Send(msg)
		}
		_ = p.Send(&pb.PipelineRequest{
			Items: []*pb.PipelineItem{item(n+1, "conflict"), item(n+2, "unknown"), item(n+3, ""), item(n+4, "kept")},
		})
		_ = p.CloseSend()
	}()
	seen := map[uint64]*pb.PipelineResult{}
	for {
		res, err := p.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, one := range res.GetResults() {
			if seen[one.GetId()] != nil {
				t.Fatalf("item %d was answered twice", one.GetId())
			}
			seen[one.GetId()] = one
		}
	}
	if len(seen) != n+4 {
		t.Fatalf("%d results for %d items", len(seen), n+4)
	}
	if one := seen[1]; one.GetCode() != 0 || one.GetResults()[0].GetRevision() != 8 {
		t.Fatalf("result %v", one)
	}
	typed := func(r *pb.PipelineResult) error {
		st := status.New(codes.Code(r.GetCode()), r.GetMessage()).Proto()
		for _, d := range r.GetDetails() {
			a := &anypb.Any{}
			if err := proto.Unmarshal(d, a); err != nil {
				t.Fatal(err)
			}
			st.Details = append(st.Details, a)
		}
		return hastate.FromStatus(status.FromProto(st).Err())
	}
	var conflict *hastate.ConflictError
	if err := typed(seen[n+1]); !errors.As(err, &conflict) || conflict.CurrentRevision != 4 {
		t.Fatalf("conflict came as %v", err)
	}
	wantIs(t, typed(seen[n+2]), hastate.ErrOutcomeUnknown)
	wantIs(t, typed(seen[n+3]), hastate.ErrInvalid)
	wantIs(t, typed(seen[n+4]), hastate.ErrLimit)
	// Only what the state machine keeps, or would refuse again, is true of all attempts.
	if seen[n+1].GetSettled() || seen[n+2].GetSettled() || !seen[n+3].GetSettled() || !seen[n+4].GetSettled() {
		t.Errorf("settled: %v",
			[]bool{seen[n+1].GetSettled(), seen[n+2].GetSettled(), seen[n+3].GetSettled(), seen[n+4].GetSettled()})
	}
}

// TestSession_PipelineReads: reads are confirmed together, and after they were sent.
func TestSession_PipelineReads(t *testing.T) {
	r := newRig(t, "n1")
	r.putSession(&pb.Session{Group: "default", Id: "a", Value: []byte("v")})
	r.lock(func() { r.rstate, r.leader = raft.Follower, "n9" })
	p, err := pb.NewSessionServiceClient(r.conn).Pipeline(timed(t))
	if err != nil {
		t.Fatal(err)
	}
	get := func(id uint64, session string, level pb.ReadLevel) *pb.PipelineItem {
		return &pb.PipelineItem{Id: id, Get: &pb.GetRequest{Id: session, Level: level}}
	}
	ask := func(items ...*pb.PipelineItem) map[uint64]*pb.PipelineResult {
		t.Helper()
		if err := p.Send(&pb.PipelineRequest{Items: items}); err != nil {
			t.Fatal(err)
		}
		seen := map[uint64]*pb.PipelineResult{}
		for len(seen) < len(items) {
			res, err := p.Recv()
			if err != nil {
				t.Fatal(err)
			}
			if res.GetLeaderAddress() != "n9" {
				t.Errorf("the leader is named as %q", res.GetLeaderAddress())
			}
			for _, one := range res.GetResults() {
				seen[one.GetId()] = one
			}
		}
		return seen
	}
	both := get(4, "a", 0)
	both.Ops = item(4, "a").GetOps()
	seen := ask(
		get(1, "a", 0),
		get(2, "none", 0),
		get(3, "", 0),
		both,
		get(5, "a", pb.ReadLevel_READ_LEVEL_LOCAL),
		get(6, "a", 99),
	)
	if string(seen[1].GetGet().GetSession().GetValue()) != "v" || seen[1].GetGet().GetStaleness() != nil {
		t.Errorf("read %v", seen[1])
	}
	if seen[5].GetGet().GetSession() == nil || seen[5].GetGet().GetStaleness() == nil {
		t.Errorf("read locally %v", seen[5])
	}
	for id, want := range map[uint64]codes.Code{
		2: codes.NotFound,
		3: codes.InvalidArgument,
		4: codes.InvalidArgument,
		6: codes.InvalidArgument,
	} {
		if got := codes.Code(seen[id].GetCode()); got != want {
			t.Errorf("item %d: %v, want %v", id, got, want)
		}
	}
	r.lock(func() { r.readErr = &hastate.NotLeaderError{} })
	// What cannot be confirmed is not answered from the state.
	if one := ask(get(7, "a", 0))[7]; one.GetCode() == 0 || one.GetGet() != nil {
		t.Errorf("without a leader: %v", one)
	}
}

// behindReader is that of a node whose state does not get as far as the leader says.
type behindReader struct{ *world }

func (behindReader) ReadWithin(ctx context.Context, _ time.Duration) error {
	<-ctx.Done()
	return ctx.Err()
}

// TestSession_PipelineReadsOfANodeBehind: clients are sent away, and not held until it is there.
func TestSession_PipelineReadsOfANodeBehind(t *testing.T) {
	t.Parallel()
	r := newRig(t, "n1", func(c *Config) { c.Reader = behindReader{&world{}} })
	r.lock(func() { r.rstate, r.leader = raft.Follower, "n2" })
	p, err := pb.NewSessionServiceClient(r.conn).Pipeline(timed(t))
	if err != nil {
		t.Fatal(err)
	}
	err = p.Send(&pb.PipelineRequest{Items: []*pb.PipelineItem{{Id: 1, Get: &pb.GetRequest{Id: "a"}}}})
	if err != nil {
		t.Fatal(err)
	}
	res, err := p.Recv()
	if err != nil {
		t.Fatal(err)
	}
	code, _, _ := describe(&hastate.NotLeaderError{})
	if one := res.GetResults()[0]; one.GetCode() != code || len(one.GetDetails()) == 0 {
		t.Errorf("got %v", one)
	}
}

// TestSession_PipelineReadsShare: reads that come while one is confirmed share the next
// confirmation, and none that has begun before.
func TestSession_PipelineReadsShare(t *testing.T) {
	r := newRig(t, "n1")
	begun, release := make(chan struct{}, 10), make(chan struct{})
	r.onRead = func() {
		begun <- struct{}{}
		<-release
	}
	r.putSession(&pb.Session{Group: "default", Id: "a"})
	p, err := pb.NewSessionServiceClient(r.conn).Pipeline(timed(t))
	if err != nil {
		t.Fatal(err)
	}
	send := func(level pb.ReadLevel, ids ...uint64) {
		t.Helper()
		for _, id := range ids {
			err := p.Send(&pb.PipelineRequest{
				Items: []*pb.PipelineItem{{Id: id, Get: &pb.GetRequest{Id: "a", Level: level}}},
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	send(pb.ReadLevel_READ_LEVEL_LINEARIZABLE, 1)
	<-begun
	send(pb.ReadLevel_READ_LEVEL_LINEARIZABLE, 2, 3, 4)
	send(pb.ReadLevel_READ_LEVEL_LOCAL, 5) // answered at once: those before it are there
	if res, err := p.Recv(); err != nil || len(res.GetResults()) != 1 || res.GetResults()[0].GetId() != 5 {
		t.Fatalf("before anything was confirmed: %v, %v", res, err)
	}
	close(release)
	got := 0
	for got < 4 {
		res, err := p.Recv()
		if err != nil {
			t.Fatal(err)
		}
		got += len(res.GetResults())
	}
	r.lock(func() {
		if r.reads != 2 {
			t.Errorf("%d confirmations, want one for the first and one for the others", r.reads)
		}
	})
}

// TestSession_PipelineReadsAreBounded: values do not pile up for a client that does not
// take them in.
func TestSession_PipelineReadsAreBounded(t *testing.T) {
	r := newRig(t, "n1")
	r.putSession(&pb.Session{Group: "default", Id: "a", Value: make([]byte, hastate.MaxSessionValueBytes)})
	synctest.Test(t, func(t *testing.T) {
		x := &pipeline{s: r.services, wake: make(chan struct{}, 1), reader: make(chan struct{}, 1)}
		x.room = sync.NewCond(&x.mu)
		const reads, size = 100, 10
		go func() {
			for i := range uint64(reads) {
				x.admit(size)
				x.found(pipelineRead{id: i, size: size, get: &pb.GetRequest{Group: "default", Id: "a"}}, nil)
			}
		}()
		got := 0
		for got < reads {
			synctest.Wait()
			messages, _ := x.take()
			waited := 0
			for _, batch := range messages {
				length := proto.Size(&pb.PipelineResponse{Results: batch.results})
				got += len(batch.results)
				waited += length
				if len(batch.results) > 1 && length > maxReplyBytes {
					t.Errorf("a message has %d bytes", length)
				}
			}
			if waited > maxPipelineBytes+hastate.MaxSessionValueBytes+1024 {
				t.Errorf("%d bytes have waited for the client", waited)
			}
		}
		if x.open != 0 || x.bytes != 0 {
			t.Errorf("all is answered, and %d items of %d bytes are still counted", x.open, x.bytes)
		}
	})
}

// A tail that waits for its client is counted by its own length, so it shares no memory with the
// whole value.
func TestSession_PipelineTailKeepsOnlyItself(t *testing.T) {
	r := newRig(t, "n1")
	r.putSession(&pb.Session{Group: "default", Id: "a", Value: []byte("head, tail")})
	whole, _, _ := r.services.cfg.State.Session("default", "a")
	x := &pipeline{s: r.services, wake: make(chan struct{}, 1)}
	x.room = sync.NewCond(&x.mu)

	const offset = 6
	x.found(pipelineRead{get: &pb.GetRequest{Group: "default", Id: "a", Offset: offset}}, nil)
	messages, _ := x.take()
	tail := messages[0].results[0].GetGet().GetSession().GetValue()
	if string(tail) != "tail" {
		t.Fatalf("the tail is %q", tail)
	}
	if &tail[0] == &whole.GetValue()[offset] {
		t.Error("the tail keeps the whole value")
	}
}

// TestRefusal_AnyText: that of a status need not be UTF-8.
func TestRefusal_AnyText(t *testing.T) {
	encoded, err := proto.Marshal(refusal(7, status.Error(codes.Internal, "file a\xffb"), true))
	if err != nil {
		t.Fatal(err)
	}
	var got pb.PipelineResult
	err = proto.Unmarshal(encoded, &got)
	if err != nil || got.GetId() != 7 || !got.GetSettled() || !strings.Contains(got.GetMessage(), "file a\uFFFDb") {
		t.Errorf("%v, %v", &got, err)
	}
}

// TestSession_PipelineIsBounded: a client that reads no results is not read.
func TestSession_PipelineIsBounded(t *testing.T) {
	r := newRig(t, "n1")
	release := make(chan struct{})
	blocked := &blockedProposer{world: r.world, release: release}
	r2 := newRig(t, "n1", func(c *Config) { c.Proposer = blocked })
	p, err := pb.NewSessionServiceClient(r2.conn).Pipeline(timed(t), grpc.WaitForReady(true))
	if err != nil {
		t.Fatal(err)
	}
	sent := make(chan int, 1)
	go func() {
		n := 0
		for range 10 {
			msg := &pb.PipelineRequest{}
			for range 1000 {
				n++
				msg.Items = append(msg.Items, item(uint64(n), "s"))
			}
			if p.Send(msg) != nil {
				break
			}
		}
		_ = p.CloseSend()
		sent <- n
	}()
	for range maxPipelineOpen {
		<-blocked.started()
	}
	select {
	case <-blocked.started():
		t.Fatalf("more than %d items are under way", maxPipelineOpen)
	default:
	}
	close(release)
	got := 0
	for {
		res, err := p.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		got += len(res.GetResults())
	}
	if n := <-sent; got != n {
		t.Fatalf("%d results for %d items", got, n)
	}
}

// blockedProposer answers when it is released.
type blockedProposer struct {
	*world
	release chan struct{}
	once    sync.Once
	begun   chan struct{}
}

func (b *blockedProposer) started() chan struct{} {
	b.once.Do(func() { b.begun = make(chan struct{}, 1<<16) })
	return b.begun
}

func (b *blockedProposer) ProposeAsync(_ *pb.Command, done func(*pb.Result, error)) {
	b.started() <- struct{}{}
	go func() {
		<-b.release
		done(&pb.Result{Code: pb.ResultCode_RESULT_CODE_OK, Sessions: []*pb.SessionOpResult{{}}}, nil)
	}()
}
