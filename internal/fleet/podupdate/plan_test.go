// SPDX-License-Identifier: Apache-2.0

package podupdate

import (
	"fmt"
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// parse builds a release from a comma-separated description of each pod. A pod is a healthy,
// outdated standby unless its words say otherwise.
func parse(text string) release {
	var pods []pod
	status := &pb.StatusResponse{}
	if !strings.Contains(text, "leaderless") {
		status.LeaderId = "p0"
	}
	for i, words := range strings.Split(text, ",") {
		is := func(word string) bool { return strings.Contains(words, word) }
		p := pod{
			name:       fmt.Sprint("p", i),
			outdated:   !is("new") && !is("terminating"),
			running:    !is("down") && !is("terminating"),
			neverReady: is("never"),
		}
		p.ready = p.running && !is("unready") && !is("never")
		p.available = p.ready && !is("recent")
		if !is("podless") {
			pods = append(pods, p)
		}
		status.Members = append(status.Members, &pb.Member{
			NodeId:    p.name,
			Role:      pb.MemberRole_MEMBER_ROLE_VOTER,
			Reachable: !is("down") && !is("cut"),
		})
		if is("dead") {
			status.Instances = append(status.Instances, &pb.Instance{
				NodeId: p.name,
				State:  pb.InstanceState_INSTANCE_STATE_FAILED,
			})
		} else if !is("witness") {
			status.Instances = append(status.Instances, &pb.Instance{
				NodeId: p.name,
				State:  pb.InstanceState_INSTANCE_STATE_READY,
			})
		}
		if is("primary") {
			status.Groups = []*pb.Group{{Name: "default", Holder: p.name}}
		}
	}
	return newRelease(pods, status)
}

func TestNext(t *testing.T) {
	for pods, want := range map[string]string{
		"ok, ok, primary":                       "next: p1",
		"ok, primary, witness":                  "next: p0",
		"new, primary, witness":                 "next: p2",
		"new, primary, new":                     "next: p1",
		"new, new, new":                         "complete",
		"new, new, new never":                   "p2 is not ready",
		"primary, ok, new recent":               "minReadySeconds",
		"down, primary, ok":                     "next: p0",
		"new down, primary, ok":                 "p0 or its model server",
		"new cut, primary, ok":                  "p0 or its model server",
		"terminating, primary, ok":              "p0 or its model server",
		"primary, ok, new dead":                 "p2 or its model server",
		"primary, down, new never dead":         "p2 or its model server",
		"primary, ok, never dead":               "next: p2",
		"dead, dead, primary":                   "next: p1",
		"down, primary, dead":                   "next: p0",
		"terminating, primary, never dead":      "only 1 of 3 voters",
		"dead, dead, primary unready":           "next: p1",
		"ok, ok, primary, podless, podless":     "only 2 of 5 voters",
		"leaderless, ok, ok":                    "no leader",
		"leaderless unready, down, new never":   "no leader",
		"leaderless down never, new never, new": "next: p0",
	} {
		got := "complete"
		if p, err := parse(pods).next(); err != nil {
			got = err.Error()
		} else if p != nil {
			got = "next: " + p.name
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", pods, got, want)
		}
	}
}

func TestMayShrink(t *testing.T) {
	for pods, want := range map[string]bool{
		"ok, ok, ok, down, primary":     true,
		"leaderless down, down, down":   true, // no pod leaves
		"down, ok, ok, ok, primary":     false,
		"dead, dead, dead, ok, primary": false,
		"leaderless, ok, ok, ok, ok":    false,
	} {
		if err := parse(pods).mayShrink([]string{"p3", "p4"}); (err == nil) != want {
			t.Errorf("%s: %v", pods, err)
		}
	}
}
