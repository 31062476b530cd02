// SPDX-License-Identifier: Apache-2.0

package discovery

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc/metadata"

	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/transport"
)

// Only one IP address of the name has a node, and the resolver does not list it first.
func TestAskAround_EveryAddressOfAName(t *testing.T) {
	_, port, _ := net.SplitHostPort(servePeer(t, peerThat{id: "n3"}))
	name := net.JoinHostPort("peers.test", port)
	n := opens(t, config{Config{NodeID: "n2", Join: []string{name}, AllowPlaintext: true}, t.TempDir()})
	n.lookupHost = func(context.Context, string) ([]string, error) {
		return []string{"127.0.0.2", "127.0.0.1", "127.0.0.3"}, nil
	}
	wait.Until(t, time.Minute, func() error {
		s, err := n.runSurvey(t.Context())
		if err != nil || s.answers["n3"] == nil || len(s.troubles) != 2 {
			return fmt.Errorf("%+v, %w", s, err)
		}
		return nil
	})
}

// Go exempts loopback addresses from the proxy, but not names.
func TestHello_IgnoresTheProxy(t *testing.T) {
	t.Setenv("HTTPS_PROXY", "http://127.0.0.1:1")
	n := opens(t, config{Config{NodeID: "n2", BootstrapExpect: 3, AllowPlaintext: true}, t.TempDir()})
	peer := endpoint{address: "n3.test:1", dial: servePeer(t, peerThat{id: "n3"})}
	wait.Until(t, time.Minute, func() error { return n.helloAt(t.Context(), peer).err })
}

func TestEnter_JoinAddressesOfTwoClusters(t *testing.T) {
	a, b := servePeer(t, peerThat{id: "a1", cluster: "a"}), servePeer(t, peerThat{id: "b1", cluster: "b"})
	n := opens(t, config{Config{NodeID: "n2", Join: []string{a, b}}, t.TempDir()})
	wait.Until(t, time.Minute, func() error {
		why, err := n.enterOnce(
			t.Context(),
			0,
		)
		if err != nil ||
			!strings.Contains(why, "belong to different clusters") {
			return fmt.Errorf("%q, %w", why, err)
		}
		return nil
	})
}

// A cluster that calls an empty node by its ID has it as a member. One that only searches at its
// address does not.
func TestEnter_NoSecondCluster(t *testing.T) {
	for to, bootstraps := range map[string]bool{"n1": false, "": true} {
		n := opens(t, single(t.TempDir()))
		md, _ := metadata.FromOutgoingContext(transport.Outgoing(t.Context(), "c1", "n2", raft.ServerID(to)))
		hello := &peerpb.HelloRequest{
			FeatureLevel: feature.Highest,
			NodeId:       "n2",
			Address:      "127.0.0.1:1",
			ClusterId:    "c1",
			BootId:       "b",
		}
		if _, err := n.Hello(metadata.NewIncomingContext(t.Context(), md), hello); err != nil {
			t.Fatal(err)
		}
		why, err := n.enterOnce(t.Context(), 0)
		if err != nil || n.hasState() != bootstraps || strings.Contains(why, "not bootstrapping") == bootstraps {
			t.Errorf("called as %q: bootstrapped %v: %q, %v", to, n.hasState(), why, err)
		}
	}
}

func TestEnter_AdmittedNodeDoesNotBootstrap(t *testing.T) {
	n := opens(t, single(t.TempDir()))
	if err := n.identity.Join("c1", 7); err != nil {
		t.Fatal(err)
	}
	if why, err := n.enterOnce(t.Context(), 0); err != nil || n.hasState() {
		t.Errorf("bootstrapped %v: %q, %v", n.hasState(), why, err)
	}
}

// A peer that moves while node.json cannot be written is followed, and no error results.
func TestHello_WhileTheDiskRefusesWrites(t *testing.T) {
	n := inCluster(t)
	// In one step: the log may be creating a segment, which would make a removal fail.
	if err := os.Rename(n.cfg.Dir.File(""), filepath.Join(t.TempDir(), "moved")); err != nil {
		t.Fatal(err)
	}
	if _, err := n.heard(t, "n2", "moved:1", 3); err != nil {
		t.Fatal(err)
	}
	if got, _ := n.identity.Address("n2"); got != "moved:1" {
		t.Errorf("n2 is at %q", got)
	}
}

// A suspension outlasts silence, and ends when a member responds and none objects.
func TestSearch_SuspensionEnds(t *testing.T) {
	n := inCluster(t)
	n.setConflict(&conflict{at: endpoint{"127.0.0.1:1", "127.0.0.1:1"}, reason: "a twin"})
	if _, err := n.search(t.Context(), true); err != nil || !n.Suspended() {
		t.Fatalf("resumed without a response: %v", err)
	}
	n.noteAddress("n2", servePeer(t, peerThat{id: "n2"}), 0)
	wait.Until(t, time.Minute, func() error {
		if _, err := n.search(t.Context(), true); err != nil || n.Suspended() {
			return fmt.Errorf("%s: %w", n.Suspension(), err)
		}
		return nil
	})
}

func TestSearch_AsksFewOfTheMembersThatRespond(t *testing.T) {
	n := opens(t, config{Config{NodeID: "n", BootstrapExpect: 3, AllowPlaintext: true}, t.TempDir()})
	n.noteAddress("lost", "127.0.0.1:1", 0)
	for i := range 40 {
		id := fmt.Sprint("n", i)
		n.noteAddress(id, fmt.Sprint("127.0.0.1:", 100+i), 0)
		n.peers[id] = peerState{reachedAt: time.Now().Add(time.Hour)}
	}
	if skip := n.addressesToSkip(); len(skip) != 36 || slices.Contains(skip, "127.0.0.1:1") {
		t.Errorf("it leaves out %v, want all but four and the lost one", skip)
	}
}
