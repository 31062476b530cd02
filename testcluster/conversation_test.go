// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// succeeds returns a function that checks the error of a call and drops its value.
func succeeds(t *testing.T) func(any, error) {
	t.Helper()
	return func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
}

func wantItems(t *testing.T, chat *client.Conversation, want ...[]byte) {
	t.Helper()
	if got, err := chat.Items(t.Context()); err != nil || !slices.EqualFunc(got, want, bytes.Equal) {
		t.Fatalf("the %d items differ from the %d expected; error: %v", len(got), len(want), err)
	}
}

func storedSessions(t *testing.T, s *client.Sessions) (all []*pb.Session) {
	t.Helper()
	for session, err := range s.List(t.Context(), client.ListOptions{}) {
		succeeds(t)(nil, err)
		all = append(all, session)
	}
	return all
}

func withSessions(t *testing.T, test func(*testing.T, *client.Sessions)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 1, NoInstances: true, Profile: election.Wan})
		c.WaitLeader()
		test(t, c.Client().Sessions("chat"))
	})
}

func TestConversation_Layout1(t *testing.T) {
	withSessions(t, func(t *testing.T, s *client.Sessions) { //nolint:thelper // the body of the test
		ok, ctx := succeeds(t), t.Context()
		var fixture struct {
			Items    [][]byte
			Sessions map[string][]byte
		}
		file, err := os.ReadFile("../testdata/conversation-v1.json.gz")
		ok(nil, err)
		reader, err := gzip.NewReader(bytes.NewReader(file))
		ok(nil, err)
		ok(nil, json.NewDecoder(reader).Decode(&fixture))
		for id, value := range fixture.Sessions {
			ok(s.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: id, Value: value}}))
		}
		chat := s.Conversation("fixture", client.ConversationOptions{})
		wantItems(t, chat, fixture.Items...)
		for range fixture.Items {
			_, _, err := chat.Pop(ctx)
			ok(nil, err)
		}
		ok(chat.Append(ctx, fixture.Items...))
		fixture.Sessions["conv/fixture"] = []byte(
			strings.NewReplacer(" ", "", `"pops": 0`, `"pops":4`).Replace(string(fixture.Sessions["conv/fixture"])),
		)
		for _, session := range storedSessions(t, s) {
			if !bytes.Equal(session.GetValue(), fixture.Sessions[session.GetId()]) {
				t.Errorf("%s was written as %.200q", session.GetId(), session.GetValue())
			}
		}
		for _, damage := range [][3]string{
			{"conv-data/G1/0000", "", "overwritten"},
			{"conv/fixture", `{"version":2}`, "upgrade"},
			{"conv/fixture", "x", "not a conversation"},
		} {
			ok(s.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: damage[0], Value: []byte(damage[1])}}))
			_, err := chat.Items(ctx)
			if !errors.Is(err, hastate.ErrPrecondition) || !strings.Contains(err.Error(), damage[2]) {
				t.Errorf("%q: %v", damage, err)
			}
		}
	})
}

func TestConversation_ActsLikeAList(t *testing.T) {
	withSessions(t, func(t *testing.T, s *client.Sessions) { //nolint:thelper // the body of the test
		ok, ctx, random := succeeds(t), t.Context(), rand.NewChaCha8([32]byte{})
		chat := s.Conversation("c", client.ConversationOptions{})
		var model [][]byte
		for range 60 {
			if n := len(model); n > 0 && random.Uint64()%5 < 2 {
				if item, found, err := chat.Pop(ctx); !found || !bytes.Equal(item, model[n-1]) {
					t.Fatalf("popped the wrong item: %v", err)
				}
				model = model[:n-1]
			} else {
				item := make([]byte, []int{0, 9, 65532, 65534, 600_000}[random.Uint64()%5])
				ok(random.Read(item))
				ok(chat.AppendAt(ctx, n, item))
				model = append(model, item)
			}
			if last, err := chat.Last(ctx, 2); !slices.EqualFunc(last, model[max(0, len(model)-2):], bytes.Equal) {
				t.Fatalf("wrong last items: %v", err)
			}
		}
		for _, size := range []int{client.MaxAppendBytes - 4, 2 << 20} {
			model = append(model, make([]byte, size))
			ok(chat.Append(ctx, model[len(model)-1]))
		}
		_, full := chat.Append(ctx, make([]byte, client.MaxAppendBytes-4))
		_, repeated := chat.AppendAt(ctx, len(model)-1, nil)
		_, fenced := s.Conversation("c", client.ConversationOptions{Epoch: 99}).Append(ctx, nil)
		stale := chat.ClearAt(ctx, 1)
		if !errors.Is(full, hastate.ErrLimit) ||
			!errors.Is(repeated, hastate.ErrConflict) ||
			!errors.Is(fenced, hastate.ErrFenced) ||
			!errors.Is(stale, hastate.ErrConflict) {
			t.Errorf("full: %v; repeated: %v; fenced: %v; stale: %v", full, repeated, fenced, stale)
		}
		wantItems(t, chat, model...)
		ok(nil, chat.Clear(ctx))
		if left := storedSessions(t, s); len(left) > 0 {
			t.Errorf("%d sessions are left", len(left))
		}
	})
}

func TestConversation_Expiry(t *testing.T) {
	withSessions(t, func(t *testing.T, s *client.Sessions) { //nolint:thelper // the body of the test
		ok, ctx, large := succeeds(t), t.Context(), make([]byte, 400_000)
		kept, mortal := s.Conversation(
			"kept",
			client.ConversationOptions{},
		), s.Conversation("mortal", client.ConversationOptions{TTL: time.Minute})
		ok(kept.Append(ctx, large))
		before := len(storedSessions(t, s))
		interrupted, cancel := context.WithCancel(ctx)
		go func() {
			defer cancel()
			_ = s.Watch(ctx, "", 0, func(change client.SessionChange) error {
				if strings.HasSuffix(change.Event.GetSession().GetId(), "/0008") {
					return context.Canceled
				}
				return nil
			})
		}()
		synctest.Wait()
		if _, err := kept.Append(interrupted, make([]byte, 14<<20)); err == nil {
			t.Fatal("the append was not interrupted")
		}
		ok(mortal.Append(ctx, large))
		for range 14 { // past the first TTL of the chunks
			wait.Elapse(50 * time.Second)
			ok(mortal.Append(ctx))
		}
		wantItems(t, mortal, large)
		wait.Elapse(70 * time.Second)
		wantItems(t, mortal)
		wantItems(t, kept, large)
		inGrace := func(s *pb.Session) bool { return s.GetTtlMs() == 11*60_000 }
		if left := slices.DeleteFunc(storedSessions(t, s), inGrace); len(left) != before {
			t.Errorf("%d sessions are left, want %d", len(left), before)
		}
	})
}

func TestConversation_ConcurrentAppendsSurviveTheLeader(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{})
		c.WaitReady()
		leader, ctx := c.WaitLeader(), within(t)
		chat := c.Client().Sessions("chat").Conversation("c", client.ConversationOptions{})
		want := make([][]byte, 16)
		var wg sync.WaitGroup
		for i := range want {
			wg.Go(func() {
				item := bytes.Repeat([]byte{byte(i)}, 5+i%2*400_000)
				n, err := chat.Append(ctx, item)
				if err != nil || n > len(want) {
					t.Errorf("length %d: %v", n, err)
					return
				}
				want[n-1] = item
				if n == 1 {
					leader.Crash()
				}
			})
		}
		wg.Wait()
		wantItems(t, chat, want...)
	})
}

func TestConversation_InterruptedClear(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Nodes: 1, NoInstances: true, Profile: election.Wan})
		disk, s := c.WaitLeader().Log, c.Client().Sessions("chat")
		ok, ctx, chat := succeeds(t), t.Context(), s.Conversation("c", client.ConversationOptions{})
		for _, id := range []string{"conv-clear/unrelated", "conv-data/unrelated/0000"} {
			ok(s.Put(ctx, &pb.PutRequest{Session: &pb.Session{Id: id}}))
		}
		for range 2 {
			ok(chat.Append(ctx, make([]byte, 9<<20)))
		}
		disk.Slow(100 * time.Millisecond)
		short, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
		defer cancel()
		if err := chat.Clear(short); err == nil {
			t.Fatal("the clear was not interrupted")
		}
		disk.Heal()
		wait.Elapse(time.Minute)
		if left := storedSessions(t, s); len(left) != 2 {
			t.Errorf("%d sessions are left, want the 2 unrelated ones", len(left))
		}
	})
}

func TestConversation_ReplaceTail(t *testing.T) {
	withSessions(t, func(t *testing.T, s *client.Sessions) { //nolint:thelper // the body of the test
		ok, ctx, chat := succeeds(t), t.Context(), s.Conversation("c", client.ConversationOptions{})
		a, b := bytes.Repeat([]byte("a"), 100_000), bytes.Repeat([]byte("b"), 300_000)
		ok(chat.Append(ctx, a))
		ok(nil, chat.ReplaceTail(ctx, func(items [][]byte) (int, [][]byte) {
			if len(items) == 1 { // another writer is faster
				ok(chat.Append(ctx, b, b))
			}
			return len(items) - 1, [][]byte{a}
		}))
		for keep, want := range map[int]error{-1: hastate.ErrInvalid, 4: hastate.ErrInvalid, 1: hastate.ErrLimit} {
			err := chat.ReplaceTail(ctx, func([][]byte) (int, [][]byte) { return keep, [][]byte{b} })
			if !errors.Is(err, want) {
				t.Errorf("keep %d: got %v, want %v", keep, err, want)
			}
		}
		wantItems(t, chat, a, b, a)
	})
}
