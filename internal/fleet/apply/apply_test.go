// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/primary/spare"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// The tests on real hosts are in testcluster/process: make test-apply.

func TestScripts_PassThroughAnyLoginShell(t *testing.T) {
	for _, script := range []string{
		asRootScript, inspectScript, installScript, packageScript, reloadScript, removeScript,
		checkScript, weightsSizeScript, tryPackageScript, undoPackageScript, restartScript, resetScript,
	} {
		// Splitting at the quotes leaves the quoted words at the odd positions.
		for i, part := range strings.Split(remoteCommand([]string{"sh", "-c", script}), "'") {
			if i%2 == 0 && !slices.Contains([]string{"sh -c ", " sh ", " ", ""}, part) {
				t.Errorf("this is outside of the quotes: %s", part)
			}
			if strings.ContainsAny(part, "!\n") || strings.Contains(part, `\\`) || strings.HasSuffix(part, `\`) {
				t.Errorf("single quotes do not protect this in sh, fish and csh: %s", part)
			}
			if len(part) > 1000 {
				t.Errorf("this word may be too long for csh: %s", part)
			}
		}
	}
}

func TestParseInspection(t *testing.T) {
	installed := provision.Files{
		"/etc/hanode/ca.pem":              "ca",
		"/etc/hanode/m-1/node.env":        "A=1\n\nB=2",
		"/etc/keepalived/keepalived.conf": "vrrp",
	}
	facts, files, err := parseInspection(
		"welcome\n\n" + factsBegin + "\nversion hanode v1\nactive\n\n" + string(archive(installed)),
	)
	want := (provision.Files{"ca.pem": "ca", "m-1/node.env": "A=1\n\nB=2", provision.KeepalivedFile: "vrrp"})
	if err != nil || facts["version"] != "hanode v1" || !maps.Equal(files, want) {
		t.Errorf("%v, %v, %v", facts, files, err)
	}
	if _, files, err := parseInspection(factsBegin + "\nversion\n\n"); err != nil || files != nil {
		t.Errorf("an empty host has %v, %v", files, err)
	}
	for _, output := range []string{
		"This account is restricted.\n",
		factsBegin + "\nversion\n\n" + string(archive(installed))[:50],
	} {
		if _, _, err := parseInspection(output); err == nil {
			t.Errorf("no error for %.40q", output)
		}
	}
}

func TestCheckSafeToStop(t *testing.T) {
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
		for id := range strings.SplitSeq(c.voters, "") {
			st.Members = append(st.Members, &pb.Member{
				NodeId:    id,
				Role:      pb.MemberRole_MEMBER_ROLE_VOTER,
				Reachable: id != c.down,
			})
			if strings.Contains(c.servers, id) {
				st.Instances = append(st.Instances, &pb.Instance{
					NodeId: id,
					Group:  "m",
					State:  pb.InstanceState_INSTANCE_STATE_READY,
				})
			}
		}
		err := checkSafeToStop(st, "a", strings.Split(c.restarts, ""), false)
		if strings.TrimSuffix(fmt.Sprint(err), "<nil>") != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

func TestCheckSafeToStop_SparesAndLeavingHosts(t *testing.T) {
	const ready, warm, down = pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_WARM, pb.InstanceState_INSTANCE_STATE_UNSPECIFIED
	for name, c := range map[string]struct {
		// a and b are servers, and s is a spare.
		a, b, s         pb.InstanceState
		stops, refusal  string
		leaves, onlyOne bool
	}{
		"a resting spare is not broken": {a: ready, s: warm, onlyOne: true, stops: "a"},
		"a resting spare is not a server": {
			a:       ready,
			b:       down,
			s:       warm,
			stops:   "a",
			refusal: "a is the last ready server",
		},
		"a resting spare can restart": {a: ready, b: down, s: warm, stops: "s"},
		"a serving spare is a server": {a: ready, b: down, s: ready, stops: "a"},
		"a serving spare can be the last": {
			a:       down,
			s:       ready,
			onlyOne: true,
			stops:   "s",
			refusal: "s is the last ready server",
		},
		"two servers restart in turn": {a: ready, b: down, s: ready, stops: "as"},
		"a host leaves with the last two": {
			a:       ready,
			b:       down,
			s:       ready,
			stops:   "as",
			leaves:  true,
			refusal: "s is the last ready server",
		},
		"a host leaves, and a server stays": {a: ready, b: ready, s: ready, stops: "as", leaves: true},
	} {
		state := map[bool]string{true: spare.Serving, false: spare.Untested}[c.s == ready]
		st := &pb.StatusResponse{Groups: []*pb.Group{{Name: "m"}}, Instances: []*pb.Instance{
			{NodeId: "a", Group: "m", State: c.a},
			{NodeId: "s", Group: "m", State: c.s, SpareState: state},
		}}
		if !c.onlyOne {
			st.Instances = append(st.Instances, &pb.Instance{NodeId: "b", Group: "m", State: c.b})
		}
		for _, in := range st.GetInstances() {
			st.Members = append(st.Members, &pb.Member{NodeId: in.GetNodeId(), Reachable: true})
		}
		err := checkSafeToStop(st, "host", strings.Split(c.stops, ""), c.leaves)
		if (err == nil) != (c.refusal == "") || !strings.Contains(fmt.Sprint(err), c.refusal) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDifferences_Spares(t *testing.T) {
	dir, installed := t.TempDir(), map[string]provision.Files{}
	for _, c := range []struct {
		keys string
		want []string
	}{
		{"", nil},
		{", spares: {10.0.0.2: [0]}", []string{"10.0.0.2: install, and reload"}},
		{", spares: {10.0.0.2: [0]}", nil},
		{", spares: {10.0.0.2: [0]}, env: {A: b}", []string{
			"10.0.0.1: install, which stops or restarts the servers of 10.0.0.1-m-1",
			"10.0.0.2: install, which stops or restarts the servers of 10.0.0.2-m-spare0",
		}},
		{
			", spares: {10.0.0.3: [0]}, env: {A: b}",
			[]string{
				"10.0.0.3: install, and reload",
				"10.0.0.2: install, which stops or restarts the servers of 10.0.0.2-m-spare0",
			},
		},
	} {
		text := "hosts: [10.0.0.1, 10.0.0.2, 10.0.0.3]\nmodels:\n" +
			"  m: {preset: vllm, command: /opt/vllm serve m, hosts: [10.0.0.1]" +
			c.keys + "}\n"
		must(t, os.WriteFile(filepath.Join(dir, provision.FleetFile), []byte(text), 0o600))
		plan, err := provision.NewPlan(provision.Request{Dir: dir})
		must(t, err)
		must(t, plan.Write())
		r := &Run{Plan: plan}
		r.Revision, err = plan.Revision()
		must(t, err)
		for _, h := range plan.Hosts {
			wanted, err := plan.HostFiles(h)
			must(t, err)
			if installed[h.ID] == nil {
				installed[h.ID] = wanted
			}
			active := "hanode.service"
			for _, name := range installed[h.ID].Servers() {
				active += " hanode@" + name + ".service"
			}
			r.hosts = append(r.hosts, &host{
				Host:      h,
				facts:     map[string]string{"active": active},
				installed: installed[h.ID],
				wanted:    wanted,
			})
			installed[h.ID] = wanted
		}
		var got []string
		for _, step := range r.installSteps() {
			got = append(got, step.Target+": "+step.Summary)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%q: %q, want %q", c.keys, got, c.want)
		}
	}
}

func TestRemovals_EmptyHostLosesTheServersThatLeftTheFile(t *testing.T) {
	dir := t.TempDir()
	text := "hosts: [gpu, gpu-2, gpu-3]\nmodels:\n  m: {preset: vllm, command: /opt/vllm serve m}\n"
	must(t, os.WriteFile(filepath.Join(dir, provision.FleetFile), []byte(text), 0o600))
	plan, err := provision.NewPlan(provision.Request{Dir: dir})
	must(t, err)
	for name, c := range map[string]struct {
		member  *pb.Member
		removed bool
	}{
		"a removed model's server": {&pb.Member{NodeId: "gpu-old-1", Address: "gpu:7202"}, true},
		"another host's node":      {&pb.Member{NodeId: "gpu-2", Address: "gpu-2:7001"}, false},
		"a node set up by hand":    {&pb.Member{NodeId: "extra", Address: "gpu:9001"}, false},
	} {
		r := &Run{Plan: plan, status: &pb.StatusResponse{Members: []*pb.Member{c.member}}}
		r.hosts = []*host{{Host: plan.Hosts[0], wanted: provision.Files{}}}
		if lost, _, err := r.removalSteps(); err != nil || (len(lost) == 1) != c.removed {
			t.Errorf("%s: %d steps, %v", name, len(lost), err)
		}
	}
}

func TestChangeOutput_ShowsEachLineOnce(t *testing.T) {
	var progress []string
	output := changeOutput{progress: func(line string) { progress = append(progress, line) }}
	for _, line := range []string{
		"Welcome", changeBegins, "writing", "hanode: warning: w",
		"hanode: exited (no such flag)", "hanode:   | no such flag", "undoing",
	} {
		output.add(line)
	}
	if !slices.Equal(progress, []string{"writing", "warning: w", "undoing"}) ||
		!slices.Equal(output.cause, []string{"exited", "  | no such flag"}) {
		t.Errorf("progress %q, cause %q", progress, output.cause)
	}
}

func TestCheckSafeToStop_CountsOnlyServersThatTakeRequests(t *testing.T) {
	status := &pb.StatusResponse{Groups: []*pb.Group{{Name: "m", Holder: "a"}}}
	for _, id := range []string{"a", "b"} {
		status.Members = append(status.Members, &pb.Member{NodeId: id, Reachable: true})
		status.Instances = append(
			status.Instances,
			&pb.Instance{NodeId: id, Group: "m", State: pb.InstanceState_INSTANCE_STATE_READY},
		)
	}
	must(t, checkSafeToStop(status, "host", []string{"a"}, false))
	if checkSafeToStop(status, "host", []string{"a"}, false, "b") == nil {
		t.Error("a standby behind a blocked port counts")
	}
	status.FailingPrimaries = map[string]string{"m": "it fails all requests"}
	if checkSafeToStop(status, "host", []string{"b"}, false) == nil {
		t.Error("a failing primary counts")
	}
	status.FailingPrimaries = nil
	status.Standbys = []*pb.Standbys{
		{Group: "m", Ineligible: []*pb.IneligibleStandby{{NodeId: "b", Reason: "another model"}}},
	}
	if checkSafeToStop(status, "host", []string{"a"}, false) == nil {
		t.Error("an ineligible standby counts")
	}
}

func TestLeavingHost_IsNeverAListedMachine(t *testing.T) {
	for name, facts := range map[string]map[string]string{
		"the same machine": {"machine": "m", "node": "gpu1", "active": "hanode.service"},
		"another node":     {"machine": "other", "node": "10.0.0.2", "active": "hanode.service"},
	} {
		leaving := &host{ID: "gpu1", facts: facts, installed: provision.Files{}}
		r := &Run{hosts: []*host{{facts: map[string]string{"machine": "m"}}}, leaving: []*host{leaving}}
		r.spareListedMachines()
		if leaving.isInstalled() || leaving.running() {
			t.Errorf("%s would be uninstalled", name)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
