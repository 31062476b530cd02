// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestSessions_AWatcherGetsOnlyTheAppendedBytes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const tokens, token = 300, "0123456789"
		c := New(t, Options{NoInstances: true})
		c.WaitLeader()
		sessions := c.Client().Sessions("")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		watch := func(o client.WatchOptions) <-chan *pb.SessionEvent {
			events := make(chan *pb.SessionEvent, tokens)
			go func() {
				_ = sessions.WatchWith(ctx, o, func(change client.SessionChange) error { // until ctx ends
					if change.Event != nil {
						events <- change.Event
					}
					return nil
				})
			}()
			return events
		}
		appends := watch(client.WatchOptions{Appends: true})
		keys := watch(client.WatchOptions{KeysOnly: true})

		var text string
		received := 0
		for i := range tokens {
			if i == tokens/2 { // whichever node serves the watches
				for _, m := range c.Members {
					m.Stop()
					m.Start()
					c.WaitLeader()
				}
			}
			add := &pb.AppendRequest{Id: "chat", Offset: uint64(len(text)), Data: []byte(token)}
			if _, err := sessions.Append(within(t), add); err != nil {
				t.Fatal(err)
			}
			for len(text) <= i*len(token) {
				e := <-appends
				if !e.GetAppended() {
					text = ""
				}
				text += string(e.GetSession().GetValue())
				received += len(e.GetSession().GetValue())
			}
			if e := <-keys; len(e.GetSession().GetValue()) > 0 {
				t.Fatalf("the watch of keys got %v", e)
			}
		}
		if text != strings.Repeat(token, tokens) || received > 3*len(text) {
			t.Errorf("received %d bytes, which make %q", received, text)
		}

		// The client would hide a node that ignores the offset, so this uses a plain stream.
		get := &pb.GetRequest{Id: "chat", Offset: uint64(len(text) - 3)}
		stream, err := pb.NewSessionServiceClient(dial(t, c.WaitLeader())).Pipeline(ctx)
		if err != nil || stream.Send(&pb.PipelineRequest{Items: []*pb.PipelineItem{{Id: 1, Get: get}}}) != nil {
			t.Fatal("cannot send a get:", err)
		}
		res, err := stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		rest, err := sessions.GetFrom(within(t), "chat", get.GetOffset(), 0)
		for _, s := range []*pb.Session{rest, res.GetResults()[0].GetGet().GetSession()} {
			if string(s.GetValue()) != "789" || s.GetBaseOffset() != get.GetOffset() {
				t.Errorf("%v, %v", s, err)
			}
		}
	})
}

func TestSessions_CountFindDeleteAndQuota(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{NoInstances: true})
		groups := pb.NewGroupServiceClient(dial(t, c.Others(c.WaitLeader())[0]))
		sessions := c.Client().Sessions("typo")
		write := func(id, user string) error {
			add := &pb.AppendRequest{Id: id, Data: []byte("hi"), Labels: map[string]string{"user": user}}
			_, err := sessions.Append(within(t), add)
			return err
		}
		if err := errors.Join(write("a/1", "ann"), write("a/2", "bob"), write("b/1", "ann")); err != nil {
			t.Fatal(err)
		}
		ann := map[string]string{"user": "ann"}
		var ids []string
		for s, err := range sessions.Find(within(t), ann, client.ListOptions{PageSize: 1}) {
			ids = append(ids, fmt.Sprint(s.GetId(), " ", err))
		}
		count, err := sessions.Count(within(t), client.CountOptions{Prefix: "a/", Labels: ann})
		if fmt.Sprint(ids) != "[a/1 <nil> b/1 <nil>]" || count.GetSessions() != 1 || err != nil {
			t.Errorf("found %v, and counted %v: %v", ids, count, err)
		}

		// A group that has only sessions is listed, and can be deleted.
		list, err := groups.ListGroups(within(t), &pb.ListGroupsRequest{})
		if usage := list.GetSessionUsage(); len(usage) != 1 || usage[0].GetBytes() != 3*count.GetBytes() {
			t.Errorf("%v, %v", list, err)
		}
		_, err = groups.DeleteGroup(within(t), &pb.DeleteGroupRequest{Group: "typo"})
		if !errors.Is(hastate.FromStatus(err), hastate.ErrPrecondition) {
			t.Errorf("deleting the group without its sessions: %v", err)
		}
		if _, err := groups.DeleteGroup(within(t), &pb.DeleteGroupRequest{Group: "typo", Sessions: true}); err != nil {
			t.Fatal(err)
		}

		policy := &pb.GroupPolicy{SessionQuotaBytes: count.GetBytes()}
		_, err = groups.Configure(within(t), &pb.ConfigureRequest{Group: "typo", Policy: policy})
		if err := errors.Join(err, write("a/1", "ann")); err != nil {
			t.Fatal(err)
		}
		if err := write("b/1", "ann"); !errors.Is(err, hastate.ErrLimit) {
			t.Errorf("a write past the quota: %v", err)
		}
		deleted, err := sessions.DeletePrefix(within(t), "a/")
		if err := errors.Join(err, write("b/1", "ann")); err != nil || deleted != 1 {
			t.Errorf("deleted %d: %v", deleted, err)
		}
	})
}

func TestHTTPAPI_SessionQueries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const g = "/v1/groups/g"
		c := New(t, Options{NoInstances: true, Configure: func(cfg *node.Config) { cfg.APIListen = "127.0.0.1:0" }})
		api := newAPICaller(t, "http://"+c.WaitLeader().Node().APIAddress(), nil)
		api.until("POST", g+"/sessions/a/append", `{"data":"aGk=","labels":{"a.b/user":"ann"}}`, 200, "end_offset", "2")
		api.until("PUT", g+"/sessions/b/value", "other", 204, "", "")
		api.until("GET", g+"/find-sessions?labels[a.b/user]=ann", "", 200, "sessions.#.id", `["a"]`)
		api.until("GET", g+"/count-sessions?labels[a.b/user]=ann", "", 200, "sessions", "1")
		api.until("GET", g+"/count-sessions", "", 200, "sessions", "2")

		// A filter is never ignored.
		for _, path := range []string{"/sessions?labels[a]=b", "/find-sessions?labels[a=b", "/find-sessions?labels=a"} {
			api.until("GET", g+path, "", 400, "message", "labels")
		}

		get := func(path string) (body *bufio.Reader, offset string) {
			resp, err := api.send(within(t), "GET", g+path, "")
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { resp.Body.Close() })
			return bufio.NewReader(resp.Body), resp.Header.Get("X-HA-Offset")
		}
		body, offset := get("/sessions/b/value?offset=2")
		if value, err := io.ReadAll(body); string(value) != "her" || offset != "2" {
			t.Errorf("%q from offset %q: %v", value, offset, err)
		}
		appends, _ := get("/watch-sessions?prefix=a&appends=true")
		keys, _ := get("/watch-sessions?prefix=a&keys_only=true")
		expect := func(stream *bufio.Reader, want string) {
			t.Helper()
			var event gjson.Result
			for !event.Exists() {
				line, err := stream.ReadString('\n')
				if err != nil {
					t.Fatal(err)
				}
				event = gjson.Get(line, "result.events.0")
			}
			got := fmt.Sprint(
				event.Get("session.value"),
				"@",
				event.Get("session.base_offset"),
				" ",
				event.Get("appended"),
			)
			if got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
		expect(appends, "aGk=@0 false")
		expect(keys, "@0 false")
		api.until("POST", g+"/sessions/a/append", `{"data":"IQ==","offset":2}`, 200, "end_offset", "3")
		expect(appends, "IQ==@2 true")
		expect(keys, "@0 false")

		api.until("POST", g+"/delete-sessions", `{"prefix":"a"}`, 200, "deleted", "1")
		api.until("GET", g+"/sessions", "", 200, "sessions.#.id", `["b"]`)
	})
}
