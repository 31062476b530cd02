// SPDX-License-Identifier: Apache-2.0

package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/testutil/wait"
)

func snapshotOf(size int) *raft.InstallSnapshotRequest {
	return &raft.InstallSnapshotRequest{
		RPCHeader: header("n1"), SnapshotVersion: 1, Term: 5, LastLogIndex: 9, LastLogTerm: 4,
		Configuration: raft.EncodeConfiguration(raft.Configuration{}), ConfigurationIndex: 2, Size: int64(size),
	}
}

// install plays a Raft node that reads a snapshot as raft does.
func install(got *bytes.Buffer) func(raft.RPC) {
	return func(rpc raft.RPC) {
		r := rpc.Command.(*raft.InstallSnapshotRequest)
		n, err := io.Copy(got, rpc.Reader)
		if err == nil && n != r.Size {
			err = fmt.Errorf("read %d of %d bytes", n, r.Size)
		}
		if rest, _ := io.Copy(io.Discard, rpc.Reader); rest != 0 {
			err = fmt.Errorf("%d bytes came after the end", rest)
		}
		rpc.Respond(&raft.InstallSnapshotResponse{Term: r.Term, Success: err == nil}, err)
	}
}

// readAll reads a snapshot, and drains it as raft does.
func readAll(rpc raft.RPC) error {
	_, err := io.Copy(io.Discard, struct{ io.Reader }{rpc.Reader})
	_, _ = io.Copy(io.Discard, rpc.Reader)
	return err
}

// afterHeartbeat plays a Raft node that gets snapshots as f does, each after a heartbeat: without
// that a candidate stays one, and takes the sender for its leader for ever.
func afterHeartbeat(f func(raft.RPC)) func(raft.RPC) {
	follows := false
	return func(rpc raft.RPC) {
		if r, isAppend := rpc.Command.(*raft.AppendEntriesRequest); isAppend {
			follows = r.Term == 5 && len(r.Entries) == 0 && r.PrevLogEntry == 0
			accept(rpc)
			return
		}
		if !follows {
			rpc.Respond(nil, errors.New("no heartbeat came before the snapshot"))
			return
		}
		follows = false
		f(rpc)
	}
}

func TestInstallSnapshot(t *testing.T) {
	readers := map[string]func([]byte) io.Reader{
		"plain":                  func(b []byte) io.Reader { return bytes.NewReader(b) },
		"bytes come with io.EOF": func(b []byte) io.Reader { return iotest.DataErrReader(bytes.NewReader(b)) },
		"half of it":             func(b []byte) io.Reader { return iotest.HalfReader(bytes.NewReader(b)) },
	}
	for name, reader := range readers {
		for _, size := range []int{0, 1, MaxChunkBytes, 3*MaxChunkBytes + 7} {
			t.Run(fmt.Sprintf("%s %d", name, size), func(t *testing.T) {
				m := newMesh()
				a, b := m.add(t, "n1", nil), m.add(t, "n2", nil)
				var got bytes.Buffer
				answer(t, b, afterHeartbeat(install(&got)))
				(&fakeRaft{state: raft.Leader, term: 5}).bind(a)
				data := bytes.Repeat([]byte("0123456"), size/7+1)[:size]
				var resp raft.InstallSnapshotResponse
				err := a.InstallSnapshot("n2", "n2", snapshotOf(size), &resp, reader(data))
				if err != nil || !resp.Success || resp.Term != 5 {
					t.Fatalf("%+v, %v", resp, err)
				}
				if !bytes.Equal(got.Bytes(), data) {
					t.Fatalf("received %d bytes of %d, or others", got.Len(), size)
				}
				if _, ok := a.QuorumSentAt(5, []raft.ServerID{"n1", "n2"}); !ok {
					t.Error("the answer is no evidence")
				}
			})
		}
	}
}

// The leader keeps its log while a peer catches up. A peer that is lost, or that an earlier term
// left, must not keep it from being compacted.
func TestCatchingUpEnds(t *testing.T) {
	for name, end := range map[string]func(*fakeRaft, *peer){
		"with the term":                func(r *fakeRaft, _ *peer) { r.set(raft.Leader, 7) },
		"when the peer is unreachable": func(_ *fakeRaft, p *peer) { p.failed(errNoPeer) },
	} {
		t.Run(name, func(t *testing.T) {
			m := newMesh()
			a, b := m.add(t, "n1", nil), m.add(t, "n2", nil)
			answer(t, b, afterHeartbeat(install(new(bytes.Buffer))))
			leader := &fakeRaft{state: raft.Leader, term: 5}
			leader.bind(a)
			err := a.InstallSnapshot(
				"n2",
				"n2",
				snapshotOf(1),
				new(raft.InstallSnapshotResponse),
				strings.NewReader("x"),
			)
			if err != nil {
				t.Fatal(err)
			}
			p, err := a.peer("n2")
			if err != nil || !a.CatchingUp() {
				t.Fatalf("after a snapshot, the peer is not catching up: %v", err)
			}
			end(leader, p)
			if a.CatchingUp() {
				t.Error("the peer is still catching up")
			}
		})
	}
}

func TestSnapshotReaderGivesDataAndEnd(t *testing.T) {
	parts := make(chan snapshotPart, 3)
	parts <- snapshotPart{msg: chunk("ab")}
	parts <- snapshotPart{msg: chunk("c")}
	parts <- snapshotPart{err: io.EOF}
	r := &snapshotReader{
		ctx:     context.Background(),
		stop:    context.Background(),
		parts:   parts,
		idle:    long,
		silence: long,
		heard:   time.Now,
		left:    3,
	}
	if err := iotest.TestReader(r, []byte("abc")); err != nil {
		t.Fatal(err)
	}
}

func TestSnapshotReaderRefuses(t *testing.T) {
	end := snapshotPart{err: io.EOF}
	for name, parts := range map[string][]snapshotPart{
		"a clean end too early": {{msg: chunk("ab")}, end},
		"too much":              {{msg: chunk("abcd")}, end},
		"no data":               {{msg: chunk("abc")}, {msg: chunk("")}},
		"a second header":       {{msg: &peerpb.InstallSnapshotRequest{Part: &peerpb.InstallSnapshotRequest_Header{}}}},
		"a large part":          {{msg: chunk(strings.Repeat("x", MaxChunkBytes+1))}},
		"a broken stream":       {{msg: chunk("abc")}, {err: errors.New("broken")}},
	} {
		in := make(chan snapshotPart, 3)
		for _, p := range parts {
			in <- p
		}
		r := &snapshotReader{
			ctx:     context.Background(),
			stop:    context.Background(),
			parts:   in,
			idle:    long,
			silence: long,
			heard:   time.Now,
			left:    3,
		}
		_, err := io.ReadAll(r)
		if err == nil {
			t.Errorf("%s: no error", name)
		}
		if _, again := r.Read(make([]byte, 1)); !errors.Is(again, err) {
			t.Errorf("%s: after %v came %v", name, err, again)
		}
	}
}

// closer is a snapshot that notes when it is let go of.
type closer struct {
	io.Reader
	closed chan struct{}
}

func (c closer) Close() error {
	close(c.closed)
	return nil
}

// Raft waits for a peer that is away, like with an append, but not with an open snapshot: that is
// made anew.
func TestSnapshotWaitsForThePeer(t *testing.T) {
	m := newMesh()
	m.move("n2", "down")
	a := m.add(t, "n1", func(o *Options) { o.Heartbeat = 20 * time.Millisecond })
	b := m.add(t, "n2", nil)
	var got bytes.Buffer
	answer(t, b, func(rpc raft.RPC) {
		if _, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
			accept(rpc)
			return
		}
		install(&got)(rpc)
	})
	send := func(data io.Reader) error {
		return a.InstallSnapshot("n2", "n2", snapshotOf(3), &raft.InstallSnapshotResponse{}, data)
	}
	done, old := make(chan error, 1), closer{strings.NewReader("old"), make(chan struct{})}
	go func() { done <- send(old) }()
	select {
	case <-old.closed:
	case <-time.After(long):
		t.Fatal("the snapshot is open while the peer is away")
	}
	waitParked(t, a, done)
	m.move("n2", "n2")
	select {
	case err := <-done:
		if !errors.Is(err, errBack) {
			t.Fatal(err)
		}
	case <-time.After(long):
		t.Fatal("it still waits")
	}
	if err := send(strings.NewReader("new")); err != nil || got.String() != "new" {
		t.Fatalf("%q, %v", got.String(), err)
	}
}

func chunk(s string) *peerpb.InstallSnapshotRequest {
	return &peerpb.InstallSnapshotRequest{Part: &peerpb.InstallSnapshotRequest_Chunk{Chunk: []byte(s)}}
}

// A snapshot that is not whole never looks whole to the receiver.
func TestSnapshotIsWholeOrFails(t *testing.T) {
	for name, c := range map[string]struct {
		announced int
		data      io.Reader
	}{
		"short":      {10, strings.NewReader("short")},
		"long":       {3, strings.NewReader("longer")},
		"read error": {10, io.MultiReader(strings.NewReader("start"), iotest.ErrReader(errors.New("bad sector")))},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMesh()
			a, b := m.add(t, "n1", nil), m.add(t, "n2", nil)
			received := make(chan error, 1)
			answer(t, b, afterHeartbeat(func(rpc raft.RPC) {
				err := readAll(rpc)
				received <- err
				rpc.Respond(&raft.InstallSnapshotResponse{Term: 5, Success: err == nil}, err)
			}))
			var resp raft.InstallSnapshotResponse
			if err := a.InstallSnapshot("n2", "n2", snapshotOf(c.announced), &resp, c.data); err == nil {
				t.Errorf("got %+v", resp)
			}
			select {
			case err := <-received:
				if err == nil {
					t.Error("the receiver saw a whole snapshot")
				}
			case <-time.After(50 * time.Millisecond): // it may have seen nothing of it
			}
		})
	}
}

// A snapshot that the peer refuses is not sent to its end: Raft tries again every few seconds.
func TestSnapshotThatIsRefused(t *testing.T) {
	m := newMesh()
	a, b := m.add(t, "n1", nil), m.add(t, "n2", nil)
	full := errors.New("there is no room")
	answer(t, b, afterHeartbeat(func(rpc raft.RPC) {
		_, _ = rpc.Reader.Read(make([]byte, 100))
		_, _ = io.Copy(io.Discard, rpc.Reader)
		rpc.Respond(nil, full)
	}))
	const size = 1 << 30
	data := &io.LimitedReader{R: endless{}, N: size}
	err := a.InstallSnapshot("n2", "n2", snapshotOf(size), &raft.InstallSnapshotResponse{}, data)
	if err == nil || !strings.Contains(err.Error(), full.Error()) || data.N < size/2 {
		t.Errorf("%d bytes of %d were sent: %v", size-data.N, size, err)
	}
}

// A sender that stops does not freeze the receiver's main loop.
func TestSnapshotReaderHasAnIdleTimeout(t *testing.T) {
	m := newMesh()
	a := m.add(t, "n1", nil)
	b := m.add(t, "n2", func(o *Options) { o.SnapshotIdle = 50 * time.Millisecond })
	received := make(chan error, 1)
	answer(t, b, afterHeartbeat(func(rpc raft.RPC) {
		err := readAll(rpc)
		received <- err
		rpc.Respond(nil, err)
	}))
	conn, err := a.Conn("n2")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), long)
	defer cancel()
	stream, err := peerpb.NewRaftServiceClient(conn).InstallSnapshot(ctx)
	if err != nil {
		t.Fatal(err)
	}
	err = stream.Send(&peerpb.InstallSnapshotRequest{
		Part: &peerpb.InstallSnapshotRequest_Header{Header: snapshotRequestToProto(snapshotOf(10))},
	})
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.Send(chunk("abc")); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-received:
		if err == nil || !strings.Contains(err.Error(), "waiting for a snapshot chunk") {
			t.Errorf("the reader ended with %v", err)
		}
	case <-time.After(long):
		t.Fatal("the receiver is frozen")
	}
	if err := stream.RecvMsg(&peerpb.InstallSnapshotResponse{}); err == nil || ctx.Err() != nil {
		t.Errorf("the sender got %v", err)
	}
}

// While Raft waits for a part it cannot vote. A sender that reads its disk for long is waited for,
// one that is gone is not.
func TestSnapshotReaderGivesUpALostSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const alive = 5 * time.Second
		m := newMesh()
		lan := func(o *Options) { o.Heartbeat = 300 * time.Millisecond }
		a, b := m.add(t, "n1", lan), m.add(t, "n2", lan)
		var took time.Duration
		done := make(chan struct{})
		answer(t, b, afterHeartbeat(func(rpc raft.RPC) {
			begun := time.Now()
			err := readAll(rpc)
			took = time.Since(begun)
			close(done)
			rpc.Respond(nil, err)
		}))
		release := make(chan struct{})
		var sending sync.WaitGroup
		sending.Go(func() {
			data := io.MultiReader(io.LimitReader(endless{}, MaxChunkBytes), stuck{release})
			err := a.InstallSnapshot("n2", "n2", snapshotOf(2*MaxChunkBytes), &raft.InstallSnapshotResponse{}, data)
			if err == nil {
				t.Error("half of a snapshot was installed")
			}
		})
		tick := time.NewTicker(100 * time.Millisecond)
		defer tick.Stop()
		for begun := time.Now(); time.Since(begun) < alive; <-tick.C {
			// Raft does not answer it.
			_ = a.AppendEntries("n2", "n2", heartbeatOf("n1", 5), &raft.AppendEntriesResponse{})
		}
		<-done
		close(release)
		sending.Wait()
		if took < alive || took > alive+senderSilence+time.Second {
			t.Errorf("Raft waited %v for a sender that was lost after %v", took, alive)
		}
	})
}

// stuck is a disk that gives nothing until it is released.
type stuck struct{ release <-chan struct{} }

func (s stuck) Read([]byte) (int, error) {
	<-s.release
	return 0, io.ErrUnexpectedEOF
}

// The deadline is on progress: a snapshot may take longer in all.
func TestSnapshotDeadlineIsOnProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // its clock does not run while this machine stands still
		m := newMesh()
		idle := 1500 * time.Millisecond
		a := m.add(t, "n1", func(o *Options) { o.SnapshotIdle = idle })
		b := m.add(t, "n2", nil)
		answer(t, b, afterHeartbeat(func(rpc raft.RPC) {
			// The receiver is the slow one: longer in all than the deadline.
			n, err := io.Copy(io.Discard, io.TeeReader(rpc.Reader, &pauses{}))
			rpc.Respond(&raft.InstallSnapshotResponse{Term: 5, Success: n == 40*MaxChunkBytes}, err)
		}))
		began := time.Now()
		var resp raft.InstallSnapshotResponse
		data := io.LimitReader(endless{}, 40*MaxChunkBytes)
		err := a.InstallSnapshot("n2", "n2", snapshotOf(40*MaxChunkBytes), &resp, data)
		if err != nil || !resp.Success {
			t.Fatalf("%+v, %v", resp, err)
		}
		if took := time.Since(began); took < idle {
			t.Fatalf("it took only %v: the test shows nothing", took)
		}
	})
}

type endless struct{}

func (endless) Read(b []byte) (int, error) { return len(b), nil }

// pauses pauses after each mebibyte: so much the sender must get through in time.
type pauses struct{ n int }

func (p *pauses) Write(b []byte) (int, error) {
	p.n += len(b)
	if p.n >= 1<<20 {
		p.n = 0
		wait.Elapse(200 * time.Millisecond)
	}
	return len(b), nil
}

func TestSnapshotSenderGivesUp(t *testing.T) {
	cases := map[string]struct {
		change func(*Options)
		end    func(a *Transport, r *fakeRaft)
		want   error
	}{
		"no progress": {change: func(o *Options) { o.SnapshotIdle = 50 * time.Millisecond }, want: errNoProgress},
		"new term":    {end: func(_ *Transport, r *fakeRaft) { r.set(raft.Leader, 6) }, want: ErrNotLeading},
		"closed":      {end: func(a *Transport, _ *fakeRaft) { _ = a.Close() }, want: errClosed},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			m := newMesh()
			a := m.add(t, "n1", c.change)
			m.add(t, "n2", nil) // its Raft node takes nothing
			r := &fakeRaft{state: raft.Leader, term: 5}
			r.bind(a)
			done := make(chan error, 1)
			go func() {
				done <- a.InstallSnapshot("n2", "n2", snapshotOf(1<<30), &raft.InstallSnapshotResponse{}, endless{})
			}()
			if c.end != nil {
				c.end(a, r)
			}
			select {
			case err := <-done:
				if !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			case <-time.After(long):
				t.Fatal("the sender hangs")
			}
		})
	}
	t.Run("restore", func(t *testing.T) {
		m := newMesh()
		a := m.add(t, "n1", func(o *Options) { o.SnapshotRestore = 50 * time.Millisecond })
		m.add(t, "n2", nil)
		err := a.InstallSnapshot("n2", "n2", snapshotOf(3), &raft.InstallSnapshotResponse{}, strings.NewReader("abc"))
		if !errors.Is(err, errNoProgress) {
			t.Errorf("got %v", err)
		}
	})
}
