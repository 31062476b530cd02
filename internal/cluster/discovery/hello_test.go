// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// While a cluster begins, its leader's log may reach a node between any two steps
// of its own attempt to join.
func TestJoinExisting_WhileTheClusterBegins(t *testing.T) {
	n := openNode(t)
	var answer func() (*peerpb.JoinResponse, error)
	seen := &peerpb.HelloResponse{
		NodeId:  "n1",
		Address: servePeer(t, peerThat{join: func() (*peerpb.JoinResponse, error) { return answer() }}),
	}

	if err := n.identity.Pin("c1"); err != nil { // by the leader's first append
		t.Fatal(err)
	}
	answer = func() (*peerpb.JoinResponse, error) { return &peerpb.JoinResponse{}, nil }
	if why, err := n.joinExisting(t.Context(), seen); err != nil || why == "" {
		t.Fatalf("an answer without a cluster id: %q, %v", why, err)
	}

	answer = func() (*peerpb.JoinResponse, error) { return nil, hastate.ErrPrecondition }
	if _, err := n.joinExisting(t.Context(), seen); err == nil {
		t.Fatal("a refusal of an empty node is not taken for one")
	}
	answer = func() (*peerpb.JoinResponse, error) {
		n.hadState = true // the log has come meanwhile
		return nil, hastate.ErrPrecondition
	}
	if why, err := n.joinExisting(t.Context(), seen); err != nil || why != "" {
		t.Fatalf("a refusal for being empty that is out of date: %q, %v", why, err)
	}

	answer = func() (*peerpb.JoinResponse, error) { return &peerpb.JoinResponse{ClusterId: "c2"}, nil }
	if _, err := n.joinExisting(t.Context(), seen); err == nil || !strings.Contains(err.Error(), "c2") {
		t.Fatalf("another cluster: %v", err)
	}
}

// A node that is not of the cluster cannot say where a member is, nor fill the table
// of addresses.
func TestHello_OfAStranger(t *testing.T) {
	n := openNode(t)
	hello := func(id, address, cluster string) {
		t.Helper()
		_, err := n.Hello(
			t.Context(),
			&peerpb.HelloRequest{
				FeatureLevel: feature.Highest,
				NodeId:       id,
				Address:      address,
				ClusterId:    cluster,
				BootId:       "b",
			},
		)
		if err != nil {
			t.Fatal(err)
		}
	}
	where := func(want string) {
		t.Helper()
		if got, _ := n.identity.Address("n3"); got != want {
			t.Fatalf("n3 is at %q, want %q", got, want)
		}
	}
	hello("n3", "first:1", "") // a cluster that begins
	where("first:1")
	if err := n.identity.Pin("c1"); err != nil {
		t.Fatal(err)
	}
	hello("n3", "stranger:1", "")
	where("first:1")
	hello("n3", "moved:1", "c1")
	where("moved:1")
	for i := range 2 * datadir.MaxAddresses {
		hello(fmt.Sprintf("x%d", i), "x:1", "")
	}
	if known := n.identity.Addresses(); len(known) != 1 {
		t.Fatalf("%d addresses are remembered", len(known))
	}
}

// A new node with a copy of another's settings must not end that one: it is the new one that has to
// go.
func TestHello_OfItsTwin(t *testing.T) {
	n := openNode(t)
	for cluster, want := range map[string]codes.Code{"": codes.AlreadyExists, "c1": codes.Unavailable} {
		_, err := n.Hello(
			t.Context(),
			&peerpb.HelloRequest{
				FeatureLevel: feature.Highest,
				NodeId:       n.cfg.NodeID,
				Address:      "twin:1",
				ClusterId:    cluster,
				BootId:       "b",
			},
		)
		if got := status.Code(hastate.ToStatus(err)); got != want {
			t.Errorf("one of cluster %q is told %v, want %v: %v", cluster, got, want, err)
		}
	}
}

// A node of another cluster may have our id: it has found an address that was once one of ours, and
// goes on elsewhere.
func TestHello_OfANamesake(t *testing.T) {
	n := inCluster(t)
	_, err := n.Hello(
		t.Context(),
		&peerpb.HelloRequest{
			FeatureLevel: feature.Highest,
			NodeId:       n.cfg.NodeID,
			Address:      "there:1",
			ClusterId:    "another",
			BootId:       "b",
		},
	)
	if got := status.Code(hastate.ToStatus(err)); got != codes.FailedPrecondition {
		t.Errorf("it is told %v: %v", got, err)
	}
}

// A node that has moved is not looked for at the address of its record, until that changes.
func TestLearnRecord_OfOneThatHasMoved(t *testing.T) {
	n := inCluster(t)
	recorded := map[string]string{}
	for _, c := range []struct{ says, record, want string }{
		{"", "old:1", "old:1"}, {"new:1", "old:1", "new:1"}, {"", "newest:1", "newest:1"},
	} {
		if c.says != "" {
			if _, err := n.heard(t, "n2", c.says, 0); err != nil {
				t.Fatal(err)
			}
		}
		n.learnRecord(recorded, &pb.Member{NodeId: "n2", Address: c.record}, false)
		if got, _ := n.identity.Address("n2"); got != c.want {
			t.Errorf("it says %q, its record %q: looked for at %q", c.says, c.record, got)
		}
	}
	n.learnRecord(map[string]string{}, &pb.Member{NodeId: "n2", Address: "old:1"}, true)
	if got, _ := n.identity.Address("n2"); got != "newest:1" {
		t.Errorf("after a restart it is looked for at %q", got)
	}
}

// inCluster opens a node that alone begins a cluster, with an id for that.
func inCluster(t *testing.T) testNode {
	t.Helper()
	n := opens(t, single(t.TempDir()))
	if err := n.bootstrapEmpty([]string{"n1", "n2", "n3"}); err != nil {
		t.Fatal(err)
	}
	return n
}

func (n testNode) heard(t *testing.T, id, address string, admission uint64) (*peerpb.HelloResponse, error) {
	t.Helper()
	return n.Hello(
		t.Context(),
		&peerpb.HelloRequest{
			FeatureLevel: feature.Highest,
			NodeId:       id,
			Address:      address,
			ClusterId:    n.identity.ClusterID(),
			BootId:       "b",
			Admission:    admission,
			Profile:      "wan",
		},
	)
}

// Those that were removed go on saying hello. They must not fill the table of addresses.
func TestHello_OfTheRemoved(t *testing.T) {
	n := inCluster(t)
	for i := range 2 * datadir.MaxAddresses {
		if _, err := n.heard(t, fmt.Sprintf("x%d", i), "x:1", 0); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := n.heard(t, "n2", "n2:1", 0); err != nil {
		t.Fatal(err)
	}
	if known := n.identity.Addresses(); len(known) != 1 || known["n2"] != "n2:1" || len(n.peers) != 1 {
		t.Fatalf("%d addresses are remembered, and how far %d have got", len(known), len(n.peers))
	}
}

// A table that was filled by strangers, before there was a cluster, ends no node.
func TestLearn_NoRoom(t *testing.T) {
	n := openNode(t)
	for i := range datadir.MaxAddresses + 1 {
		_, err := n.Hello(
			t.Context(),
			&peerpb.HelloRequest{
				FeatureLevel:    feature.Highest,
				NodeId:          fmt.Sprintf("x%d", i),
				Address:         "x:1",
				BootId:          "b",
				BootstrapExpect: 3,
			},
		)
		if err != nil {
			t.Fatal(err)
		}
	}
	if known := n.identity.Addresses(); len(known) != datadir.MaxAddresses {
		t.Fatalf("%d addresses are remembered", len(known))
	}
}

// The founders must reach every node that they know, which a whole fleet of waiting nodes would
// prevent.
func TestHello_FoundersRememberFewWaitingNodes(t *testing.T) {
	n := openNode(t)
	for i := range 2 * maxSurveyAddresses {
		_, err := n.Hello(
			t.Context(),
			&peerpb.HelloRequest{
				FeatureLevel: feature.Highest,
				NodeId:       fmt.Sprintf("x%d", i),
				Address:      "x:1",
				BootId:       "b",
			},
		)
		if err != nil {
			t.Fatal(err)
		}
	}
	if known := n.identity.Addresses(); len(known) != n.cfg.BootstrapExpect {
		t.Fatalf("%d addresses are remembered", len(known))
	}
}

// Of two nodes with one id the one that was taken in last counts, also when it does not run, and
// after a restart of who is asked.
func TestHello_OfAReplacedNode(t *testing.T) {
	cfg := single(t.TempDir())
	n := opens(t, cfg)
	if err := n.bootstrapEmpty([]string{"n1", "n2", "n3"}); err != nil {
		t.Fatal(err)
	}
	where := func(want string) {
		t.Helper()
		if got, _ := n.identity.Address("n3"); got != want {
			t.Fatalf("n3 is at %q, want %q", got, want)
		}
	}
	if _, err := n.heard(t, "n3", "old:1", 0); err != nil {
		t.Fatal(err)
	}
	reply, err := n.heard(t, "n3", "new:1", 0)
	if err != nil || reply.GetKnown()["n3"] != "old:1" {
		t.Fatalf("a node is not told of another one that has, or had, its id: %v, %v", reply.GetKnown(), err)
	}
	if _, err := n.heard(t, "n3", "newer:1", 7); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		for _, admission := range []uint64{0, 6} {
			if _, err := n.heard(t, "n3", "old:1", admission); !errors.Is(err, hastate.ErrAlreadyExists) {
				t.Errorf("admission %d after 7: %v", admission, err)
			}
			_, err := n.Membership(nil).
				Join(t.Context(), &peerpb.JoinRequest{NodeId: "n3", Address: "old:1", Admission: admission})
			if !errors.Is(err, hastate.ErrAlreadyExists) {
				t.Errorf("join with admission %d after 7: %v", admission, err)
			}
		}
		where("newer:1")
		n.close()
		n = opens(t, cfg)
	}
	if _, err := n.heard(t, "n3", "moved:1", 7); err != nil {
		t.Fatal(err)
	}
	where("moved:1")
}

// One of those that begin a cluster may have to be started again, with an address that is right,
// before it has ever been reached.
func TestJoinExisting_StaysAdmitted(t *testing.T) {
	cfg := config{Config{NodeID: "n2", BootstrapExpect: 3}, t.TempDir()}
	n := opens(t, cfg)
	for _, other := range []string{"n1", "n3"} {
		if n.admission.noteEmptyFounder(other, 3) {
			if err := n.identity.SetAdmitted(); err != nil {
				t.Fatal(err)
			}
		}
	}
	seen := &peerpb.HelloResponse{
		NodeId: "n1",
		Address: servePeer(
			t,
			peerThat{
				join: func() (*peerpb.JoinResponse, error) { return &peerpb.JoinResponse{ClusterId: "c1", Admission: 5}, nil },
			},
		),
	}
	if why, err := n.joinExisting(t.Context(), seen); err != nil || why == "" {
		t.Fatalf("%q, %v", why, err)
	}
	n.close()
	if n = opens(t, cfg); !n.admission.isAdmitted() {
		t.Fatal("after a restart it is taken for a voter that has lost its data")
	}
}

// Nodes with other timeouts take each other for dead.
func TestProblems_OtherProfile(t *testing.T) {
	n := inCluster(t)
	if _, err := n.heard(t, "n2", "n2:1", 0); err != nil {
		t.Fatal(err)
	}
	got := strings.Join(
		problem.Lines(n.OtherProfiles()),
		"; ",
	)
	if !strings.Contains(
		got,
		`node n2 has the profile "wan", this one "lan"`,
	) {
		t.Errorf("problems %q", got)
	}
}

// What is left of a node that was removed while this one did not run goes when this one knows its
// cluster again.
func TestFollowMembers_ForgetsStrangers(t *testing.T) {
	n := opens(t, single(t.TempDir()))
	if _, err := n.identity.Learn("n9", "n9:1", 0); err != nil {
		t.Fatal(err)
	}
	n.notePeer(&peerpb.HelloRequest{FeatureLevel: feature.Highest, NodeId: "n9"})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- n.FollowMembers(ctx) }()
	wait.Until(t, time.Minute, func() error {
		_, known := n.identity.Address("n9")
		if _, seen := n.Seen("n9"); known || seen {
			return fmt.Errorf("its address is known: %v, its progress: %v", known, seen)
		}
		return nil
	})
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// A data folder that ends before what its node had applied is an older copy. The node is refused,
// until it has been taken in anew.
func TestHello_WithOlderData(t *testing.T) {
	n := inCluster(t)
	hello := func(boot string, applied, last, admission uint64) error {
		_, err := n.Hello(t.Context(), &peerpb.HelloRequest{
			FeatureLevel: feature.Highest,
			NodeId:       "n2",
			Address:      "n2:1",
			ClusterId:    n.identity.ClusterID(),
			BootId:       boot,
			AppliedIndex: applied,
			FoundIndex:   last,
			Admission:    admission,
		})
		return err
	}
	for _, step := range []struct {
		what                     string
		boot                     string
		applied, last, admission uint64
		refused                  bool
	}{
		{what: "the first", boot: "a", applied: 10, last: 12},
		{what: "one that was overtaken", boot: "a", applied: 8, last: 9},
		{what: "the next", boot: "a", applied: 10, last: 12},
		{what: "older data", boot: "b", applied: 5, last: 9, refused: true},
		{what: "older data again", boot: "b", applied: 5, last: 9, refused: true},
		{what: "its own data, of which the state is behind", boot: "c", applied: 5, last: 10},
		{what: "the next", boot: "c", applied: 20, last: 20},
		{what: "an older version", boot: "d", applied: 20},
		{what: "a new node with its id", boot: "e", applied: 1, last: 1, admission: 15},
	} {
		err := hello(
			step.boot,
			step.applied,
			step.last,
			step.admission,
		)
		if errors.Is(err, hastate.ErrAlreadyExists) != step.refused ||
			!step.refused && err != nil {
			t.Errorf("%s: %v", step.what, err)
		}
	}
}
