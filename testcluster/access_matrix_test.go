// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/transport"
)

// mayCall lists who may call each method. It is written by hand, and must not be derived from the
// policy. "limited" is an app that is limited to another group than the request's, and "legacy" a
// client certificate without a role while roles are not enforced. Nobody else may call anything.
var mayCall = map[string]string{
	"hastate.v1.ClusterService/Status":             "node admin operator reader app limited legacy",
	"hastate.v1.ClusterService/ListMembers":        "node admin operator reader legacy",
	"hastate.v1.ClusterService/AddMember":          "node admin legacy",
	"hastate.v1.ClusterService/RemoveMember":       "node admin legacy",
	"hastate.v1.ClusterService/PromoteMember":      "node admin legacy",
	"hastate.v1.ClusterService/DemoteMember":       "node admin legacy",
	"hastate.v1.ClusterService/TransferLeadership": "node admin legacy",
	"hastate.v1.ClusterService/SaveSnapshot":       "node admin legacy",
	"hastate.v1.ClusterService/RestoreSnapshot":    "node admin legacy",
	"hastate.v1.FeatureService/UpgradeCluster":     "node admin legacy",
	"hastate.v1.AuditService/ListAudit":            "node admin legacy",

	"hastate.v1.BackupService/TakeBackup":           "node admin legacy",
	"hastate.v1.BackupService/ListBackups":          "node admin operator legacy",
	"hastate.v1.BackupDeletionService/DeleteBackup": "node admin legacy",
	"hastate.v1.BackupPeerService/ListStores":       "node",
	"hastate.v1.BackupPeerService/FetchBackup":      "node",
	"hastate.v1.BackupService/ReadBackup":           "node admin legacy",

	"hastate.v1.RecoveryService/PlanRecovery": "node admin legacy",
	"hastate.v1.RecoveryService/Recover":      "node admin legacy",
	"hastate.v1.LeaseService/Promise":         "node",
	"hastate.v1.LeaseService/DescribeNode":    "node",
	"hastate.v1.SurvivorService/Inspect":      "node",
	"hastate.v1.SurvivorService/Prepare":      "node",
	"hastate.v1.SurvivorService/Lead":         "node",

	"hastate.v1.AvailabilityService/GetAvailability": "node admin operator reader legacy",

	"hastate.v1.DiagnosticsService/GetTrend":       "node admin operator reader legacy",
	"hastate.v1.DiagnosticsService/GetDiagnostics": "node admin operator legacy",

	"hastate.v1.AppGateService/GetRoutes":     "node admin gate legacy",
	"hastate.v1.AppGateService/ReportAppGate": "node admin gate legacy",

	"hastate.v1.DrillService/StartDrill": "node admin legacy",
	"hastate.v1.DrillService/GetDrill":   "node admin operator reader legacy",

	"hastate.v1.RepairService/RepairMember": "node admin legacy",

	"hastate.v1.DivergenceService/RequestComparison": "node",
	"hastate.v1.DivergenceService/Compare":           "node",
	"hastate.v1.DivergenceService/ResetState":        "node",

	"hastate.v1.ErasureService/PurgeSessions": "node admin operator legacy",
	"hastate.v1.ErasureService/GetErasure":    "node admin operator legacy",

	"hastate.v1.AuthService/WhoAmI":      "node admin operator reader app limited gate legacy",
	"hastate.v1.AuthService/Enforce":     "node admin legacy",
	"hastate.v1.AuthService/Revoke":      "node admin legacy",
	"hastate.v1.AuthService/Unrevoke":    "node admin legacy",
	"hastate.v1.AuthService/ListRevoked": "node admin legacy",

	"hastate.v1.GroupService/GetPrimary":       "node admin operator reader app legacy",
	"hastate.v1.GroupService/GetGroup":         "node admin operator reader app legacy",
	"hastate.v1.GroupService/ListGroups":       "node admin operator reader app limited legacy",
	"hastate.v1.GroupService/WatchPrimary":     "node admin operator reader app legacy",
	"hastate.v1.GroupService/Watch":            "node admin operator reader app legacy",
	"hastate.v1.GroupService/History":          "node admin operator reader legacy",
	"hastate.v1.GroupService/Configure":        "node admin operator legacy",
	"hastate.v1.GroupService/DeleteGroup":      "node admin operator legacy",
	"hastate.v1.GroupService/Switchover":       "node admin operator legacy",
	"hastate.v1.GroupService/CancelSwitchover": "node admin operator legacy",
	"hastate.v1.GroupService/Failover":         "node admin operator legacy",
	"hastate.v1.GroupService/Pause":            "node admin operator legacy",
	"hastate.v1.GroupService/Resume":           "node admin operator legacy",

	"hastate.v1.ModelService/GetModel":     "node admin operator reader legacy",
	"hastate.v1.ModelService/ListModels":   "node admin operator reader legacy",
	"hastate.v1.ModelService/GetRollout":   "node admin operator reader legacy",
	"hastate.v1.ModelService/Register":     "node admin operator legacy",
	"hastate.v1.ModelService/SetAlias":     "node admin operator legacy",
	"hastate.v1.ModelService/DeleteAlias":  "node admin operator legacy",
	"hastate.v1.ModelService/RetireModel":  "node admin operator legacy",
	"hastate.v1.ModelService/StartRollout": "node admin operator legacy",
	"hastate.v1.ModelService/SteerRollout": "node admin operator legacy",

	"hastate.v1.SessionService/OpenClient":    "node admin app limited legacy",
	"hastate.v1.SessionService/CloseClient":   "node admin app limited legacy",
	"hastate.v1.SessionService/Put":           "node admin app legacy",
	"hastate.v1.SessionService/Append":        "node admin app legacy",
	"hastate.v1.SessionService/Get":           "node admin app legacy",
	"hastate.v1.SessionService/List":          "node admin app legacy",
	"hastate.v1.SessionService/Find":          "node admin app legacy",
	"hastate.v1.SessionService/Count":         "node admin app legacy",
	"hastate.v1.SessionService/DeletePrefix":  "node admin app legacy",
	"hastate.v1.SessionService/Delete":        "node admin app legacy",
	"hastate.v1.SessionService/Touch":         "node admin app legacy",
	"hastate.v1.SessionService/Batch":         "node admin app legacy",
	"hastate.v1.SessionService/WatchSessions": "node admin app legacy",
	"hastate.v1.SessionService/SharedWatch":   "node admin app limited legacy", // see TestAccess_GroupLimits
	"hastate.v1.SessionService/Pipeline":      "node admin app limited legacy",

	"hastate.v1.PeerService/Hello":              "node",
	"hastate.v1.PeerService/Join":               "node",
	"hastate.v1.PeerService/Forward":            "node",
	"hastate.v1.PeerService/ReadIndex":          "node",
	"hastate.v1.PeerService/Canvass":            "node",
	"hastate.v1.PeerService/Nominate":           "node",
	"hastate.v1.PeerService/Granted":            "node",
	"hastate.v1.PeerService/Fence":              "node",
	"hastate.v1.GateHealthService/ReportHealth": "node",
	"hastate.v1.SpaceService/MeasureSpace":      "node",
	"hastate.v1.RankService/OrderRank":          "node",
	"hastate.v1.PeerService/CancelDrain":        "node",
	"hastate.v1.PeerService/Drains":             "node",

	"hastate.v1.RaftService/Heartbeat":       "node",
	"hastate.v1.RaftService/AppendEntries":   "node",
	"hastate.v1.RaftService/AppendPipeline":  "node",
	"hastate.v1.RaftService/RequestVote":     "node",
	"hastate.v1.RaftService/RequestPreVote":  "node",
	"hastate.v1.RaftService/TimeoutNow":      "node",
	"hastate.v1.RaftService/InstallSnapshot": "node",

	"grpc.health.v1.Health/Check": "node admin operator reader app limited legacy",
	"grpc.health.v1.Health/Watch": "node admin operator reader app limited legacy",
	"grpc.health.v1.Health/List":  "node admin operator reader legacy",

	"grpc.reflection.v1.ServerReflection/ServerReflectionInfo":      "node admin operator reader app limited legacy",
	"grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": "node admin operator reader app limited legacy",
}

// registeredMethods asks a node for the methods that it serves, by Service/Method.
func registeredMethods(t *testing.T, conn *grpc.ClientConn) map[string]protoreflect.MethodDescriptor {
	t.Helper()
	stream, err := reflectionpb.NewServerReflectionClient(conn).ServerReflectionInfo(within(t))
	if err == nil {
		err = stream.Send(&reflectionpb.ServerReflectionRequest{
			MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{},
		})
	}
	if err != nil {
		t.Fatal(err)
	}
	reply, err := stream.Recv()
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]protoreflect.MethodDescriptor{}
	for _, service := range reply.GetListServicesResponse().GetService() {
		d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service.GetName()))
		if err != nil {
			t.Fatal(err)
		}
		methods := d.(protoreflect.ServiceDescriptor).Methods()
		for i := range methods.Len() {
			all[service.GetName()+"/"+string(methods.Get(i).Name())] = methods.Get(i)
		}
	}
	return all
}

// Every method that a node serves has exactly one row in the table of methods, and every row has a
// method.
func TestAccess_MethodTable(t *testing.T) {
	t.Parallel()
	registered := registeredMethods(t, dial(t, New(t, Options{Nodes: 1, NoInstances: true}).WaitLeader()))
	for _, row := range rpc.Methods() {
		if registered[row.Name[1:]] == nil {
			t.Errorf("%s has a row but is not registered, or has two rows", row.Name)
		}
		delete(registered, row.Name[1:])
	}
	for name := range registered {
		t.Errorf("%s has no row in internal/api/rpc/methods.go", name)
	}
}

// harmlessRequest leaves the leader and the policy as they are. It is for the default group.
func harmlessRequest(method protoreflect.MethodDescriptor, enforced bool) proto.Message {
	switch method.FullName() {
	case "hastate.v1.ClusterService.TransferLeadership":
		return &pb.TransferLeadershipRequest{To: "nobody"}
	case "hastate.v1.ClusterService.RemoveMember":
		return &pb.RemoveMemberRequest{NodeId: "nobody"}
	case "hastate.v1.AuthService.Enforce":
		return &pb.EnforceRequest{Off: !enforced}
	case "hastate.v1.GroupService.Configure":
		return &pb.ConfigureRequest{Group: "configured"}
	case "hastate.v1.GroupService.Watch":
		return &pb.WatchRequest{Groups: []string{""}}
	case "hastate.v1.SessionService.Put":
		return &pb.PutRequest{Session: &pb.Session{Id: "s"}}
	case "hastate.v1.SessionService.Batch":
		return &pb.BatchRequest{Ops: []*pb.SessionOp{{Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: "s"}}}}}
	}
	return dynamicpb.NewMessage(method.Input())
}

// callOnce sends one request to any kind of method, and returns the status of the first reply.
func callOnce(
	ctx context.Context,
	conn *grpc.ClientConn,
	method protoreflect.MethodDescriptor,
	req proto.Message,
) error {
	ctx, cancel := context.WithTimeout(ctx, Patience)
	defer cancel()
	desc := &grpc.StreamDesc{ClientStreams: method.IsStreamingClient(), ServerStreams: method.IsStreamingServer()}
	stream, err := conn.NewStream(ctx, desc, fmt.Sprintf("/%s/%s", method.Parent().FullName(), method.Name()))
	if err != nil {
		return err
	}
	_ = stream.SendMsg(req) // RecvMsg has the error
	_ = stream.CloseSend()
	if err := stream.RecvMsg(dynamicpb.NewMessage(method.Output())); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// accessCase is one caller at one node.
type accessCase struct {
	who      string
	cert     tls.Certificate
	at       *Member
	enforced bool
	// spoof makes the metadata claim that a member has forwarded the call.
	spoof bool
}

// TestAccess_Matrix calls every method with every kind of certificate, at the leader and at a
// follower.
func TestAccess_Matrix(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSecureCluster(t)
		methods := registeredMethods(t, c.dial(c.WaitLeader(), c.admin))
		got, want := slices.Sorted(maps.Keys(methods)), slices.Sorted(maps.Keys(mayCall))
		if !slices.Equal(got, want) {
			t.Fatalf("mayCall must list exactly the registered methods:\n%q\nbut it lists:\n%q", got, want)
		}
		certs := map[string]tls.Certificate{
			"node":         c.issue("n9", auth.Node),
			"admin":        c.admin,
			"operator":     c.issue("operator", auth.Operator),
			"reader":       c.issue("reader", auth.Reader),
			"app":          c.issue("app", auth.App),
			"limited":      c.issue("limited", auth.App, "other"),
			"legacy":       c.sign("legacy", "", x509.ExtKeyUsageClientAuth),
			"revoked":      c.issue("revoked", auth.Admin),
			"revoked-node": c.issue("n8", auth.Node),
			"unknown-role": c.sign("root", "hastate://role/root"),
			"other-ca":     newTestCA(t).issue("admin", auth.Admin),
			"gate":         c.issue("gate", auth.Gate),
		}
		c.revoke(certs["revoked"])
		c.revoke(certs["revoked-node"])
		for _, enforced := range []bool{true, false} {
			c.enforce(enforced)
			leader := c.WaitLeader()
			for _, at := range []*Member{leader, c.Others(leader)[0]} {
				for who, cert := range certs {
					for _, spoof := range []bool{false, true} {
						c.checkAccess(accessCase{who, cert, at, enforced, spoof}, methods)
					}
				}
			}
		}
	})
}

func (c *secureCluster) checkAccess(k accessCase, methods map[string]protoreflect.MethodDescriptor) {
	conn, ctx, from := c.dial(k.at, k.cert), c.t.Context(), k.cert.Leaf.Subject.CommonName
	defer func() { _ = conn.Close() }()
	if k.spoof {
		from, ctx = c.Others(k.at)[0].ID, metadata.AppendToOutgoingContext(ctx, "hastate-forwarded", "1")
	}
	// A call between nodes that passes authorization is refused next, as meant for another node.
	ctx = transport.Outgoing(ctx, "", raft.ServerID(from), "elsewhere")
	for name, method := range methods {
		allowed := slices.Contains(strings.Fields(mayCall[name]), k.who) &&
			(k.who != "legacy" || !k.enforced) &&
			(mayCall[name] != "node" || !k.spoof)
		var err error
		wait.Until(c.t, Patience, func() error { // an election or a closed connection decides nothing
			err = callOnce(ctx, conn, method, harmlessRequest(method, k.enforced))
			// For backups, a follower redirects a caller that it has authorized.
			redirected := strings.Contains(name, "v1.Backup") &&
				errors.Is(hastate.FromStatus(err), hastate.ErrNotLeader)
			code := status.Code(err)
			if k.who != "other-ca" && !redirected && (code == codes.Unavailable || code == codes.Aborted) {
				return fmt.Errorf("%s: %w", name, err)
			}
			return nil
		})
		var ok bool
		switch code := status.Code(err); {
		case k.who == "other-ca":
			ok = code == codes.Unavailable // the handshake fails
		case allowed:
			ok = !slices.Contains(
				[]codes.Code{codes.PermissionDenied, codes.Unimplemented, codes.DeadlineExceeded},
				code,
			)
		default:
			ok = code == codes.PermissionDenied && auth.Denied(err)
		}
		if !ok {
			c.t.Errorf("wrong access: %s calls %s at %s (enforced %v, spoofed %v): got %v, want allowed=%v",
				k.who, name, k.at.ID, k.enforced, k.spoof, err, allowed)
		}
	}
}
