// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/fsm"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

func wantStatus(t *testing.T, what string, err error, code codes.Code, text string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(status.Convert(err).Message(), text) {
		t.Errorf("%s: got %v, want %v with %q", what, err, code, text)
	}
}

func (c *secureCluster) client(cert tls.Certificate, endpoints ...string) *client.Client {
	c.t.Helper()
	cl, err := client.Dial(client.Options{
		Endpoints:   endpoints,
		DialOptions: []grpc.DialOption{c.dialOption(cert), grpc.WithAuthority("127.0.0.1")},
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = cl.Close() })
	return cl
}

// A new cluster enforces roles if all founders have one. No role-less request succeeds before that.
func TestAccess_StartsEnforced(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ca := newTestCA(t)
		for _, id := range []string{"n1", "n2", "n3"} {
			ca.issue(id, auth.Node)
		}
		legacy := ca.sign("legacy", "", x509.ExtKeyUsageClientAuth)
		c := &secureCluster{Cluster: New(t, Options{NoInstances: true, Configure: ca.secure}), testCA: ca}
		service := pb.NewClusterServiceClient(c.dial(c.Members[0], legacy))
		wait.Until(t, Patience, func() error {
			_, err := service.Status(t.Context(), &pb.StatusRequest{})
			if err == nil {
				t.Fatal("a certificate without a role was accepted")
			}
			if auth.Denied(err) {
				return nil
			}
			return err
		})
	})
}

func TestAccess_Enforce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t, "n1", "n2")
		follower := c.Others(c.WaitLeader())[0]
		if follower.ID == "n3" {
			follower = c.Others(c.WaitLeader())[1]
		}
		legacy := c.dial(follower, c.sign("legacy", "", x509.ExtKeyUsageClientAuth))
		st, err := pb.NewClusterServiceClient(legacy).Status(within(t), &pb.StatusRequest{})
		if err != nil ||
			len(st.GetWarnings()) != 1 ||
			!strings.Contains(st.GetWarnings()[0], `"legacy"): give each client a role`) {
			t.Errorf("want a warning that names the client: %q, %v", st.GetWarnings(), err)
		}
		_, err = pb.NewAuthServiceClient(c.dial(c.WaitLeader(), c.load("legacy"))).Enforce(
			within(t),
			&pb.EnforceRequest{},
		)
		wantStatus(t, "enforce without a role", err, codes.FailedPrecondition, "would lock you out")
		ended := watchUntilEnd(t, legacy)

		c.enforce(true)
		<-ended
		_, err = pb.NewSessionServiceClient(c.dial(follower, c.load("legacy"))).Get(within(t), &pb.GetRequest{Id: "s"})
		wantStatus(t, "no role", err, codes.PermissionDenied, "has no role")
		_, err = pb.NewSessionServiceClient(c.dial(follower, c.load("n1"))).Get(within(t), &pb.GetRequest{Id: "s"})
		wantStatus(t, "a member's role-less certificate as a client's", err, codes.PermissionDenied, "has no role")

		// A member without a role still restarts, and forwards writes and administrative calls.
		follower.Stop()
		follower.Start()
		admin := c.client(c.admin, follower.Config().Listen)
		if _, err := admin.Sessions("").Put(within(t), &pb.PutRequest{Session: &pb.Session{Id: "s"}}); err != nil {
			t.Error(err)
		}
		err = admin.Call(
			within(t),
			client.Repeatable,
			func(ctx context.Context, cc grpc.ClientConnInterface) (err error) {
				if _, err = pb.NewClusterServiceClient(cc).ListMembers(ctx, &pb.ListMembersRequest{}); err == nil {
					st, err = pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{})
				}
				return err
			},
		)
		if err != nil || len(st.GetWarnings()) > 0 {
			t.Errorf("warnings %q, error %v", st.GetWarnings(), err)
		}
	})
}

// watchUntilEnd opens a session watch. The channel is closed when the stream ends.
func watchUntilEnd(t *testing.T, conn *grpc.ClientConn) <-chan struct{} {
	t.Helper()
	ctx := within(t)
	var stream pb.SessionService_WatchSessionsClient
	wait.Until(t, Patience, func() (err error) {
		if stream, err = pb.NewSessionServiceClient(conn).WatchSessions(ctx, &pb.WatchSessionsRequest{}); err == nil {
			_, err = stream.Recv()
		}
		return err
	})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		var err error
		for err == nil {
			_, err = stream.Recv()
		}
		if status.Code(err) == codes.DeadlineExceeded {
			t.Error("the stream stayed open")
		}
	}()
	return ended
}

func TestAccess_Revoke(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t)
		app := c.issue("app", auth.App)
		var streams []<-chan struct{}
		for _, m := range c.Members {
			streams = append(streams, watchUntilEnd(t, c.dial(m, app)))
		}
		c.revoke(app)
		for _, ended := range streams {
			<-ended
		}

		// The client library reports the denial although another endpoint is down.
		endpoints := append(c.Endpoints(), newAddress(t))
		sessions := c.client(app, endpoints...).Sessions("")
		_, err := sessions.Put(within(t), &pb.PutRequest{Session: &pb.Session{Id: "s"}})
		wantStatus(t, "a write", err, codes.PermissionDenied, "is revoked")
		_, err = sessions.Get(within(t), "s", pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
		wantStatus(t, "a read", err, codes.PermissionDenied, "is revoked")

		leader := c.WaitLeader()
		service := pb.NewAuthServiceClient(c.dial(leader, c.admin))
		revoke := func(cert tls.Certificate) error {
			_, err := service.Revoke(within(t), &pb.RevokeRequest{CertificateId: auth.CertID(cert.Leaf)})
			return err
		}
		wantStatus(t, "the caller's own", revoke(c.admin), codes.FailedPrecondition, "would lock you out")
		for _, m := range c.Members {
			c.dialAsNode(leader, m.ID) // the leader has seen this certificate, even if no request was forwarded yet
			wantStatus(t, "a member's", revoke(c.load(m.ID)), codes.FailedPrecondition,
				"member "+m.ID+" uses this certificate")
		}
		_, err = service.Revoke(within(t), &pb.RevokeRequest{CertificateId: "app"})
		wantStatus(t, "a malformed ID", err, codes.InvalidArgument, "32 lowercase hex digits")

		list, err := service.ListRevoked(within(t), &pb.ListRevokedRequest{})
		got := list.GetCertificates()
		if err != nil || len(got) != 1 || got[0].GetId() != auth.CertID(app.Leaf) || got[0].GetRevokedBy() != "admin" {
			t.Errorf("revoked: %v, %v", got, err)
		}
		_, err = service.Unrevoke(within(t), &pb.UnrevokeRequest{CertificateId: auth.CertID(app.Leaf)})
		if err != nil {
			t.Fatal(err)
		}
		_, err = c.client(app, leader.Config().Listen).Sessions("").Put(within(t), &pb.PutRequest{
			Session: &pb.Session{Id: "s"},
		})
		if err != nil {
			t.Errorf("after the revocation was undone: %v", err)
		}
	})
}

func (c *secureCluster) dialAsNode(at *Member, id string) {
	c.t.Helper()
	ctx := transport.Outgoing(within(c.t), "", raft.ServerID(id), "")
	if _, err := peerpb.NewPeerServiceClient(c.dial(at, c.load(id))).Drains(ctx, &peerpb.DrainsRequest{}); err != nil {
		c.t.Fatal(err)
	}
}

// A node that has missed a revocation does not forward an administrative change for that
// certificate.
func TestAccess_RevokedAtStaleNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t)
		stale, thief := c.Others(c.WaitLeader())[0], c.issue("thief", auth.Admin)
		stale.Log.Stall() // it hears from the leader, but stores nothing
		c.asAdmin(func(ctx context.Context, service pb.AuthServiceClient) error {
			_, err := service.Revoke(ctx, &pb.RevokeRequest{CertificateId: auth.CertID(thief.Leaf)})
			return err
		})
		groups := pb.NewGroupServiceClient(c.dial(stale, thief))
		_, err := groups.Configure(within(t), &pb.ConfigureRequest{Group: "stolen"})
		_, exists := c.WaitLeader(c.Others(stale)...).Node().Machine().Group("stolen")
		if exists || status.Code(err) != codes.Unavailable {
			t.Errorf("the group exists: %v; the call returned %v", exists, err)
		}
	})
}

// Which certificates count as a node's, while roles are not enforced.
func TestAccess_PeerIdentity(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t, "n1", "n2", "n3")
		leader := c.WaitLeader()
		member := c.Others(leader)[0].ID
		own := c.load(member)
		for _, k := range []struct {
			name, claims     string
			cert             tls.Certificate
			hello, readIndex bool
		}{
			{"a member", member, own, true, true},
			{"a member as another member", c.Others(leader)[1].ID, own, false, false},
			{"a client as itself", "web", c.sign("web", "", x509.ExtKeyUsageClientAuth), false, false},
			{"a server as itself", "model", c.sign("model", ""), true, false},
			{"an admin with a member's name", member, c.sign(member, "hastate://role/admin"), false, false},
			{"a new node", "n9", c.issue("n9", auth.Node), true, true},
			{"a new node under the shared name", auth.ClusterDNSName, c.load("n9"), false, false},
			{"a new node as localhost", "localhost", c.load("n9"), false, false},
		} {
			conn := c.dial(leader, k.cert)
			peer, ctx := peerpb.NewPeerServiceClient(
				conn,
			), transport.Outgoing(
				within(t),
				"",
				raft.ServerID(k.claims),
				"",
			)
			// The first Hello has no metadata. An empty address is not remembered.
			if _, err := peer.Hello(within(t), &peerpb.HelloRequest{NodeId: k.claims}); auth.Denied(err) == k.hello {
				t.Errorf("%s: Hello: %v", k.name, err)
			}
			if _, err := peer.ReadIndex(ctx, &peerpb.ReadIndexRequest{}); auth.Denied(err) == k.readIndex {
				t.Errorf("%s: ReadIndex: %v", k.name, err)
			}
			_, err := peerpb.NewRaftServiceClient(conn).RequestPreVote(ctx, &peerpb.RequestPreVoteRequest{})
			if auth.Denied(err) == k.readIndex {
				t.Errorf("%s: RequestPreVote: %v", k.name, err)
			}
			if _, err := peer.Join(ctx, &peerpb.JoinRequest{NodeId: "n7"}); !auth.Denied(err) {
				t.Errorf("%s: Join under another ID: %v", k.name, err)
			}
		}
	})
}

func TestAccess_GroupLimits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t)
		admin := c.client(c.admin, c.Endpoints()...)
		for _, group := range []string{"mine", "theirs"} {
			err := admin.Call(
				within(t),
				client.Repeatable,
				func(ctx context.Context, cc grpc.ClientConnInterface) error {
					_, err := pb.NewGroupServiceClient(cc).Configure(ctx, &pb.ConfigureRequest{Group: group})
					return err
				},
			)
			if err != nil {
				t.Fatal(err)
			}
			_, err = admin.Sessions(group).Put(within(t), &pb.PutRequest{
				Session: &pb.Session{Id: "s", Value: []byte(group)},
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		conn := c.dial(c.Others(c.WaitLeader())[0], c.issue("app", auth.App, "mine"))
		groups, sessions := pb.NewGroupServiceClient(conn), pb.NewSessionServiceClient(conn)

		list, err := groups.ListGroups(within(t), &pb.ListGroupsRequest{})
		st, statusErr := pb.NewClusterServiceClient(conn).Status(within(t), &pb.StatusRequest{})
		if err != nil ||
			statusErr != nil ||
			len(list.GetGroups()) != 1 ||
			strings.Contains(list.String()+st.String(), "theirs") {
			t.Errorf("list: %v, %v; status: %v, %v", list, err, st, statusErr)
		}
		_, err = pb.NewClusterServiceClient(conn).Status(within(t), &pb.StatusRequest{AskOthers: true})
		wantStatus(t, "the full status", err, codes.PermissionDenied, "needs the role reader")
		watch, err := groups.Watch(within(t), &pb.WatchRequest{})
		event := (&pb.WatchResponse{})
		for !event.GetHeartbeat() {
			if err == nil {
				event, err = watch.Recv()
			}
			if err != nil || !strings.Contains(event.String(), "mine") || strings.Contains(event.String(), "theirs") {
				t.Fatalf("watch of all groups: %v, %v", event, err)
			}
		}
		_, err = sessions.Batch(within(t), &pb.BatchRequest{Ops: slices.Concat(deleteIn("mine"), deleteIn("theirs"))})
		wantStatus(t, "a mixed batch", err, codes.PermissionDenied, `may not use group "theirs"`)
		checkPipelineLimits(t, sessions)
		checkSharedWatchLimits(t, sessions)
		if _, err := admin.Sessions("theirs").Get(within(t), "s", pb.ReadLevel_READ_LEVEL_LINEARIZABLE); err != nil {
			t.Errorf("the other group's session: %v", err)
		}
	})
}

func deleteIn(group string) []*pb.SessionOp {
	return []*pb.SessionOp{{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Group: group, Id: "s"}}}}
}

func checkPipelineLimits(t *testing.T, sessions pb.SessionServiceClient) {
	t.Helper()
	pipeline, err := sessions.Pipeline(within(t))
	if err != nil {
		t.Fatal(err)
	}
	for _, k := range []struct {
		item *pb.PipelineItem
		want codes.Code
	}{
		{&pb.PipelineItem{Ops: deleteIn("theirs")}, codes.PermissionDenied},
		{&pb.PipelineItem{Ops: deleteIn("")}, codes.PermissionDenied},
		{&pb.PipelineItem{Ops: slices.Concat(deleteIn("mine"), deleteIn("theirs"))}, codes.InvalidArgument},
		{&pb.PipelineItem{Get: &pb.GetRequest{Group: "theirs", Id: "s"}}, codes.PermissionDenied},
		{&pb.PipelineItem{Get: &pb.GetRequest{Group: "mine", Id: "s", Level: pb.ReadLevel_READ_LEVEL_LOCAL}}, codes.OK},
		{&pb.PipelineItem{Ops: deleteIn("mine")}, codes.OK},
	} {
		k.item.Id = 1
		reply := &pb.PipelineResponse{}
		err = pipeline.Send(&pb.PipelineRequest{Items: []*pb.PipelineItem{k.item}})
		for err == nil && len(reply.GetResults()) == 0 {
			reply, err = pipeline.Recv()
		}
		if err != nil || codes.Code(reply.GetResults()[0].GetCode()) != k.want {
			t.Errorf("pipeline item %v: got %v, %v; want %v", k.item, reply, err, k.want)
		}
	}
}

func checkSharedWatchLimits(t *testing.T, sessions pb.SessionServiceClient) {
	t.Helper()
	shared, err := sessions.SharedWatch(within(t))
	if err == nil {
		err = shared.Send(&pb.SharedWatchRequest{Begin: []*pb.SharedWatchBegin{
			{Id: 1, Window: 1 << 20, Watch: &pb.WatchSessionsRequest{Group: "theirs"}},
			{Id: 2, Window: 1 << 20, Watch: &pb.WatchSessionsRequest{Group: "mine"}},
		}})
	}
	got := map[uint64]codes.Code{}
	for err == nil && len(got) < 2 {
		var reply *pb.SharedWatchResponse
		reply, err = shared.Recv()
		for _, notice := range reply.GetNotices() {
			for _, id := range notice.GetIds() {
				got[id] = codes.Code(notice.GetCode())
			}
		}
	}
	if err != nil || got[1] != codes.PermissionDenied || got[2] != codes.OK {
		t.Errorf("shared watch: %v, %v", got, err)
	}
}

// A forwarded change is audited once, with the client's name, even if the client sets the marker
// itself.
func TestAccess_AuditedOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t)
		leader := c.WaitLeader()
		follower := c.Others(leader)[0]
		ctx := transport.Outgoing(
			metadata.AppendToOutgoingContext(within(t), "hastate-forwarded", "1"),
			"",
			raft.ServerID(c.Others(leader)[1].ID),
			"",
		)
		service := pb.NewClusterServiceClient(c.dial(follower, c.admin))
		var err error
		wait.Until(t, Patience, func() error {
			// A follower that cannot confirm its access policy in time refuses, without an audit
			// entry, and clients retry.
			_, err = service.PromoteMember(ctx, &pb.PromoteMemberRequest{NodeId: "nobody"})
			if status.Code(err) == codes.Unavailable {
				return err
			}
			return nil
		})
		wantStatus(t, "the leader's answer", err, codes.NotFound, "nobody")
		// The leader queues its entries in order: once this one is stored, a duplicate would be
		// too.
		if _, err := pb.NewGroupServiceClient(c.dial(leader, c.issue("ops", auth.Operator))).Configure(
			within(t),
			&pb.ConfigureRequest{Group: "g"},
		); err != nil {
			t.Fatal(err)
		}
		want := []string{"admin ClusterService/PromoteMember " + follower.ID, "ops GroupService/Configure " + leader.ID}
		wait.Until(t, Patience, func() error {
			entries, _ := leader.Node().Machine().Audit(fsm.AuditQuery{})
			var got []string
			for _, e := range entries {
				got = append(got, e.GetWho()+" "+e.GetAction()+" "+e.GetNode())
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				return fmt.Errorf("got %q, want %q", got, want)
			}
			return nil
		})
	})
}
