// SPDX-License-Identifier: Apache-2.0

package problem

import (
	"slices"
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// twoHosts returns a status with the models chat and code on the hosts a and b. Both primaries are on
// a.
func twoHosts() *pb.StatusResponse {
	status := &pb.StatusResponse{}
	for _, host := range []string{"a", "b"} {
		status.Members = append(status.Members, &pb.Member{NodeId: host, Address: host + ":1"})
		for _, group := range []string{"chat", "code"} {
			node := host + "-" + group
			status.Members = append(status.Members, &pb.Member{NodeId: node, Address: host + ":2"})
			status.Instances = append(status.Instances, &pb.Instance{Group: group, NodeId: node})
		}
	}
	status.Groups = []*pb.Group{{Name: "chat", Holder: "a-chat"}, {Name: "code", Holder: "a-code"}}
	return status
}

func atNode(code Code, node string) Problem { return Problem{Code: code}.From(node) }

func atServer(code Code, node string) Problem {
	_, group, _ := strings.Cut(node, "-")
	return Problem{Code: code, Subject: Server(group, node)}
}

func inGroup(code Code, group string) Problem {
	return Problem{Code: code, Group: group}
}

func TestFold(t *testing.T) {
	slow := atServer(ServerSlow, "b-chat")
	for name, c := range map[string]struct {
		problems []Problem
		want     []Code
	}{
		"a full disk": {
			[]Problem{
				atNode(DiskLowSpace, "b"), atNode(DiskFull, "b"), atNode(DiskFull, "b-chat"), atNode(NodeBehind, "b-code"),
				atServer(StandbyIneligible, "b-chat"), inGroup(NoStandby, "chat"), inGroup(NoStandby, "code"),
			},
			[]Code{DiskFull},
		},
		"two full disks": {
			[]Problem{atNode(DiskFull, "a"), atNode(DiskFull, "b")},
			[]Code{DiskFull, DiskFull},
		},
		"a lost host": {
			[]Problem{
				inGroup(NoStandby, "chat"), atNode(GateUnreachable, "b-chat").From("a"),
				{Code: HostUnreachable, Host: "b"},
			},
			[]Code{HostUnreachable},
		},
		"a slow server that three gates see": {
			[]Problem{slow.From("a"), slow.From("b"), slow.From("a-chat")},
			[]Code{ServerSlow},
		},
		"a crash loop and the consequence of its consequence": {
			[]Problem{
				inGroup(RequestsUnserved, "chat"), inGroup(NoPrimary, "chat"),
				atServer(ServerNotReady, "a-chat"), atServer(ServerCrashLoop, "a-chat"),
			},
			[]Code{ServerCrashLoop},
		},
		"a stateful server's expired certificate": {
			[]Problem{atServer(PrimaryFailing, "a-chat"), inGroup(CertificateExpired, "chat")},
			[]Code{CertificateExpired},
		},
		"another client's expired certificate": {
			[]Problem{atServer(PrimaryFailing, "a-chat"), {Code: CertificateExpired}},
			[]Code{CertificateExpired, PrimaryFailing},
		},
		"a server does not explain another model's trouble": {
			[]Problem{atServer(ServerCrashLoop, "b-chat"), inGroup(NoStandby, "code")},
			[]Code{ServerCrashLoop, NoStandby},
		},
		"a primary does not explain a missing standby": {
			[]Problem{atServer(ServerSlow, "a-chat"), inGroup(NoStandby, "chat")},
			[]Code{ServerSlow, NoStandby},
		},
		"a lost host does not explain a server on another": {
			[]Problem{{Code: HostUnreachable, Host: "b"}, atServer(ServerNotReady, "a-chat")},
			[]Code{HostUnreachable, ServerNotReady},
		},
		"a code of a later release": {
			[]Problem{atNode("later", "a"), atNode(DiskFull, "a")},
			[]Code{DiskFull, "later"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var got []Code
			kept := 0
			for _, cause := range Fold(c.problems, twoHosts()) {
				got = append(got, Code(cause.GetCode()))
				kept += 1 + len(cause.GetRelated())
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("got %q, want %q", got, c.want)
			}
			if kept != len(c.problems) {
				t.Errorf("%d of %d problems are kept", kept, len(c.problems))
			}
		})
	}
}

func TestCatalog_HasCausesFirst(t *testing.T) {
	for i, k := range catalog {
		if k.code.rank() != i {
			t.Errorf("%s has two rows", k.code)
		}
		for _, cause := range k.follows {
			if cause.rank() > i {
				t.Errorf("%s comes before its cause %s", k.code, cause)
			}
		}
	}
}
