// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/election"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// readCounter counts a client's requests for sessions.
type readCounter struct {
	lists atomic.Int64
	gets  atomic.Int64
}

func (c *readCounter) HandleRPC(_ context.Context, event stats.RPCStats) {
	sent, ok := event.(*stats.OutPayload)
	if !ok {
		return
	}
	switch request := sent.Payload.(type) {
	case *pb.ListRequest:
		c.lists.Add(1)
	case *pb.PipelineRequest:
		for _, item := range request.GetItems() {
			if item.GetGet() != nil {
				c.gets.Add(1)
			}
		}
	}
}

func (*readCounter) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context { return ctx }

func (*readCounter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*readCounter) HandleConn(context.Context, stats.ConnStats)                       {}

// expect checks the requests since its last call.
func (c *readCounter) expect(t *testing.T, lists, gets int64) {
	t.Helper()
	gotLists := c.lists.Swap(0)
	gotGets := c.gets.Swap(0)
	if gotLists != lists || gotGets != gets {
		t.Errorf("%d lists and %d gets, want %d and %d", gotLists, gotGets, lists, gets)
	}
}

func TestConversation_LongReadTakesFewRequests(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ok := succeeds(t)
		ctx := t.Context()
		c := New(t, Options{Nodes: 1, NoInstances: true, Profile: election.Wan})
		c.WaitLeader()
		var items [][]byte
		for i := range 1300 { // 40 chunks
			items = append(items, bytes.Repeat([]byte{byte(i)}, 2000))
		}
		writer := c.Client().Sessions("chat")
		ok(writer.Conversation("c", client.ConversationOptions{}).Append(ctx, items...))

		counter := &readCounter{}
		reader, err := client.Dial(client.Options{
			Endpoints:   c.Endpoints(),
			DialOptions: []grpc.DialOption{grpc.WithStatsHandler(counter)},
		})
		ok(nil, err)
		defer func() { ok(nil, reader.Close()) }()
		chat := reader.Sessions("chat").Conversation("c", client.ConversationOptions{})

		// Each read gets the head before and after the chunks.
		wantItems(t, chat, items...)
		counter.expect(t, 4, 2)
		last, err := chat.Last(ctx, 40)
		if !slices.EqualFunc(last, items[1260:], bytes.Equal) {
			t.Errorf("wrong last items: %v", err)
		}
		counter.expect(t, 0, 4)

		for _, session := range storedSessions(t, writer) {
			if strings.HasSuffix(session.GetId(), "/0015") {
				ok(writer.Delete(ctx, &pb.DeleteRequest{Id: session.GetId()}))
			}
		}
		if _, err := chat.Items(ctx); !errors.Is(err, hastate.ErrPrecondition) {
			t.Errorf("without one of its chunks: %v", err)
		}
	})
}
