// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/cluster/provision"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The tests on real hosts are in testcluster/process: make test-apply.

func TestScripts_PassThroughAnyLoginShell(t *testing.T) {
	for _, script := range []string{asRoot, inspectScript, installScript, packageScript, reloadScript, removeScript} {
		if strings.ContainsAny(script, "'!\n") || strings.Contains(script, `\\`) {
			t.Errorf("single quotes do not protect this in sh, fish and csh: %s", script)
		}
	}
}

func TestParseInspection(t *testing.T) {
	installed := provision.Files{"/etc/hanode/ca.pem": "ca", "/etc/hanode/m-1/node.env": "A=1\n\nB=2", keepalivedPath: "vrrp"}
	facts, files, err := parseInspection("welcome\n\n" + factsBegin + "\nversion hanode v1\nactive\n\n" + string(archive(installed)))
	if want := (provision.Files{"ca.pem": "ca", "m-1/node.env": "A=1\n\nB=2", provision.KeepalivedFile: "vrrp"}); err != nil || facts["version"] != "hanode v1" || !maps.Equal(files, want) {
		t.Errorf("%v, %v, %v", facts, files, err)
	}
	if _, files, err := parseInspection(factsBegin + "\nversion\n\n"); err != nil || files != nil {
		t.Errorf("an empty host has %v, %v", files, err)
	}
	for _, output := range []string{"This account is restricted.\n", factsBegin + "\nversion\n\n" + string(archive(installed))[:700+400]} {
		if _, _, err := parseInspection(output); err == nil {
			t.Errorf("no error for %.40q", output)
		}
	}
}

func TestCanSpare(t *testing.T) {
	for _, c := range []struct{ voters, down, servers, restarts, want string }{
		{"abc", "", "ab", "a", ""},
		{"a", "", "a", "a", ""},
		{"ab", "", "a", "a", ""},
		{"abc", "c", "ab", "", "the quorum needs this host while c is down"},
		{"abc", "a", "ab", "a", ""},
		{"abcde", "b", "ab", "", ""},
		{"abcde", "b", "ab", "a", "a is the last ready server of m while b is not ready"},
		{"abcde", "b", "abc", "a", ""},
	} {
		st := &pb.StatusResponse{Groups: []*pb.Group{{Name: "m"}}}
		for _, id := range strings.Split(c.voters, "") {
			st.Members = append(st.Members, &pb.Member{NodeId: id, Role: pb.MemberRole_MEMBER_ROLE_VOTER, Reachable: id != c.down})
			if strings.Contains(c.servers, id) {
				st.Instances = append(st.Instances, &pb.Instance{NodeId: id, Group: "m", State: pb.InstanceState_INSTANCE_STATE_READY})
			}
		}
		if err := canSpare(st, "a", strings.Split(c.restarts, "")); strings.TrimSuffix(fmt.Sprint(err), "<nil>") != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
