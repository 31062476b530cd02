// SPDX-License-Identifier: Apache-2.0

//go:build kubernetes

package kubernetes

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	patience = 3 * time.Minute
	selector = "app.kubernetes.io/component=node"
)

// release is the installed chart, named llm.
type release struct {
	url     string
	cluster string
	// witnesses is 0 or 1.
	witnesses int
}

// eventually polls slowly, because each check starts processes.
func eventually(t *testing.T, check func() error) {
	t.Helper()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for deadline := time.Now().Add(patience); ; <-tick.C {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("not within %v: %v", patience, err)
		}
	}
}

// hactl returns the kubectl arguments that run hactl in a pod, as the chart's notes describe.
func hactl(args ...string) []string {
	return append([]string{"exec", "llm-0", "-c", "server", "--", "/hastate/hactl"}, args...)
}

func hactlJSON(t *testing.T, into proto.Message, args ...string) error {
	t.Helper()
	out, err := try(t, "", "kubectl", hactl(append(args, "-o", "json")...)...)
	if err != nil {
		return err
	}
	return protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal([]byte(out), into)
}

// pods returns a field of each pod, in the order of their names.
func pods(t *testing.T, field string) []string {
	t.Helper()
	return strings.Fields(run(t, "kubectl", "get", "pods", "-l", selector, "-o", "jsonpath={.items[*]"+field+"}"))
}

// deleteObjects deletes pods or volume claims, and waits until they are gone. kubectl's own wait can
// hang if a StatefulSet reuses their names (kubernetes/kubernetes#135562).
func deleteObjects(t *testing.T, objects ...string) {
	t.Helper()
	uids := func() []string {
		get := []string{"get", "--ignore-not-found", "--no-headers", "-o", "custom-columns=UID:.metadata.uid"}
		return strings.Fields(run(t, "kubectl", slices.Concat(get, objects)...))
	}
	before := uids()
	run(t, "kubectl", slices.Concat([]string{"delete", "--wait=false"}, objects)...)
	eventually(t, func() error {
		if slices.ContainsFunc(uids(), func(uid string) bool { return slices.Contains(before, uid) }) {
			return fmt.Errorf("not deleted yet: %v", objects)
		}
		return nil
	})
}

func upgrade(t *testing.T, args ...string) {
	t.Helper()
	startUpgrade(t, append(args, "--wait", "--timeout", "5m")...)
}

func startUpgrade(t *testing.T, args ...string) {
	t.Helper()
	run(t, "helm", append([]string{"upgrade", "llm", chart, "--reuse-values"}, args...)...)
}

// settled waits until exactly n pods are ready voters of the same cluster as before, and returns
// the primary.
func (r *release) settled(t *testing.T, n int) (primary string) {
	t.Helper()
	var want []string
	for i := range n - r.witnesses {
		want = append(want, fmt.Sprintf("llm-%d", i))
	}
	if r.witnesses > 0 {
		want = append(want, "llm-witness-0")
	}
	eventually(t, func() error {
		ready := pods(t, `.status.conditions[?(@.type=="Ready")].status`)
		if !slices.Equal(ready, slices.Repeat([]string{"True"}, n)) {
			return fmt.Errorf("pods are ready: %v", ready)
		}
		var status pb.StatusResponse
		if err := hactlJSON(t, &status, "status"); err != nil {
			return err
		}
		var voters []string
		for _, m := range status.GetMembers() {
			if m.GetRole() == pb.MemberRole_MEMBER_ROLE_VOTER && m.GetReachable() {
				voters = append(voters, m.GetNodeId())
			}
		}
		if !slices.Equal(voters, want) || len(status.GetMembers()) != n || len(status.GetInstances()) != n-r.witnesses {
			return fmt.Errorf("want the members %v, have %v with the instances %v",
				want, status.GetMembers(), status.GetInstances())
		}
		if id := status.GetHeader().GetClusterId(); r.cluster == "" {
			r.cluster = id
		} else if id != r.cluster {
			t.Fatalf("the cluster ID changed from %s to %s", r.cluster, id)
		}
		primary = status.GetGroups()[0].GetHolder()
		return complete(t.Context(), newClient(false), r.url)
	})
	restarts := pods(t, ".status.containerStatuses[0].restartCount")
	if !slices.Equal(restarts, slices.Repeat([]string{"0"}, n)) {
		t.Errorf("containers were restarted: %v", restarts)
	}
	return primary
}

// wantRemovals checks how many members the audit trail shows as removed.
func wantRemovals(t *testing.T, want int) {
	t.Helper()
	eventually(t, func() error {
		trail, err := try(t, "", "kubectl", hactl("audit", "-o", "wide")...)
		if got := strings.Count(trail, "RemoveMember"); err == nil && got != want {
			err = fmt.Errorf("%d removals, want %d:\n%s", got, want, trail)
		}
		return err
	})
}
