// SPDX-License-Identifier: Apache-2.0

package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/state/feature"
	"github.com/hastate/hastate/internal/status/condition"
	"github.com/hastate/hastate/internal/status/problem"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// A gate whose requests go nowhere says so once, in a cluster that it has caught up with.
func TestGate_MissesGroups(t *testing.T) {
	t.Parallel()
	var logged bytes.Buffer
	cfg := single(t.TempDir())
	cfg.Gate, cfg.Logger = GateConfig{
		Listen: "127.0.0.1:0",
		Group:  "chatt",
	}, slog.New(slog.NewTextHandler(&logged, &slog.HandlerOptions{Level: slog.LevelWarn}))
	n := opens(t, cfg)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	if err := n.missGroups(ctx, time.Millisecond); err != nil {
		t.Fatal(err)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	if text := logged.String(); !strings.Contains(text, "group=chatt") || !strings.Contains(text, "--gate-group") {
		t.Errorf("it says %q", text)
	}
}

// A node that has yet to learn what groups there are denies none.
func TestGate_GroupNotKnownYet(t *testing.T) {
	t.Parallel()
	n := opens(t, single(t.TempDir()))
	if !(groupsSeen{n}).Primary("chat").Exists {
		t.Error("it denies a group before it knows any")
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	wait.Until(t, time.Minute, func() error {
		if (groupsSeen{n}).Primary("chat").Exists {
			return errors.New("it does not know yet that there is none")
		}
		return nil
	})
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// A standby whose node does not answer gets no reads, although its record says for ever that it is
// ready.
func TestGate_StandbysThatAnswer(t *testing.T) {
	t.Parallel()
	n := opens(t, single(t.TempDir()))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- n.Run(ctx) }()
	wait.Until(t, time.Minute, func() error {
		if ready, why := n.Ready(); !ready {
			return errors.New(why)
		}
		return nil
	})
	// n1 has no server in this group, so it removes its record shortly after it starts.
	var got []string
	wait.Until(t, time.Minute, func() error {
		for _, id := range []string{"n1", "n2"} {
			in := &pb.Instance{
				Group:   "reads",
				NodeId:  id,
				Address: "127.0.0.1:1",
				State:   pb.InstanceState_INSTANCE_STATE_READY,
			}
			_, err := n.proposer.Propose(ctx, &pb.Command{
				Op: &pb.Command_ReportInstance{ReportInstance: &pb.ReportInstance{Instance: in}},
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		got = (groupsSeen{n}).Standbys("reads")
		if records := len(n.machine.Instances("reads")); records != 2 {
			return fmt.Errorf("the group has %d records, want 2", records)
		}
		return nil
	})
	if !slices.Equal(got, []string{"n1"}) {
		t.Errorf("reads go to %v", got)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestGate_WaitsForASlowFirstRequestOrARestart(t *testing.T) {
	t.Parallel()
	n := opens(t, single(t.TempDir()))
	defer runs(t, n)()

	for group, c := range map[string]struct {
		node string
		code condition.Code
		want bool
	}{
		"warms-up":        {"n1", condition.WarmingUp, true},
		"loads":           {"n1", condition.None, false},
		"lost-host":       {"n2", condition.WarmingUp, false},
		"restarts":        {"n1", condition.Restarting, true},
		"lost-in-restart": {"n2", condition.Restarting, false},
	} {
		report := &pb.ReportInstance{Instance: &pb.Instance{
			Group:   group,
			NodeId:  c.node,
			Address: "127.0.0.1:1",
			State:   pb.InstanceState_INSTANCE_STATE_LOADING,
			Code:    c.code.Field(),
		}}
		command := &pb.Command{Op: &pb.Command_ReportInstance{ReportInstance: report}}
		var waits bool
		wait.Until(t, time.Minute, func() error {
			if _, err := n.proposer.Propose(t.Context(), command); err != nil {
				return err
			}
			primary := (groupsSeen{n}).Primary(group)
			waits = primary.Starting || primary.Restarting
			if len(n.machine.Instances(group)) == 0 {
				return errors.New("n1 has removed the record, because it has no server in the group")
			}
			return nil
		})
		if waits != c.want {
			t.Errorf("%s: requests wait: %v", group, waits)
		}
	}
}

func TestGate_KnowsOfARollout(t *testing.T) {
	t.Parallel()
	n := opens(t, single(t.TempDir()))
	defer runs(t, n)()

	propose := func(command *pb.Command) {
		t.Helper()
		if _, err := n.proposer.Propose(t.Context(), command); err != nil {
			t.Fatal(err)
		}
	}
	var versions []*pb.ModelRef
	for _, version := range []string{"1", "2"} {
		ref := &pb.ModelRef{Name: "m", Version: version, Digest: "sha256:" + strings.Repeat(version, 64)}
		register := &pb.RegisterModel{Model: &pb.ModelVersion{Ref: ref}}
		propose(&pb.Command{Op: &pb.Command_RegisterModel{RegisterModel: register}})
		versions = append(versions, ref)
	}
	group := &pb.ConfigureGroup{Group: "chat", DesiredModel: versions[0]}
	propose(&pb.Command{Op: &pb.Command_ConfigureGroup{ConfigureGroup: group}})
	if (groupsSeen{n}).Primary("chat").InRollout {
		t.Error("it sees a rollout before there is one")
	}

	start := &pb.StartRollout{Group: "chat", Target: versions[1]}
	propose(&pb.Command{Op: &pb.Command_StartRollout{StartRollout: start}})
	if !(groupsSeen{n}).Primary("chat").InRollout {
		t.Error("it does not see the rollout")
	}
}

// Gates know each other as soon as there is a cluster, and again when one was restarted: not only
// when a greeting is due anyway, since that is what the first request would wait for.
func TestGates_KnowEachOther(t *testing.T) {
	t.Parallel()
	at, err := proc.Addresses(3)
	if err != nil {
		t.Fatal(err)
	}
	nodes, stops := make([]*Node, len(at)), make([]func(), len(at))
	start := func(i int, dir string) {
		n, err := Open(Config{
			NodeID:          fmt.Sprintf("n%d", i),
			DataDir:         dir,
			Listen:          at[i],
			BootstrapExpect: len(at),
			Join:            at,
			Gate:            GateConfig{Listen: "127.0.0.1:0"},
		})
		if err != nil {
			t.Fatal(err)
		}
		n.discovery.GreetEvery = time.Hour
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		go func() { done <- n.Run(ctx) }()
		nodes[i], stops[i] = n, func() {
			cancel()
			if err := <-done; err != nil {
				t.Error(err)
			}
			if err := n.Close(); err != nil {
				t.Error(err)
			}
		}
	}
	know := func() {
		t.Helper()
		wait.Until(t, time.Minute, func() error {
			for _, n := range nodes {
				for _, other := range nodes {
					if p, _ := n.gates.find(other.cfg.NodeID); n != other && p.Pass != other.gate.Pass() {
						return fmt.Errorf("%s does not know the gate of %s", n.cfg.NodeID, other.cfg.NodeID)
					}
				}
			}
			return nil
		})
	}
	dirs := []string{t.TempDir(), t.TempDir(), t.TempDir()}
	for i, dir := range dirs {
		start(i, dir)
	}
	defer func() {
		for _, stop := range stops {
			stop()
		}
	}()
	know()
	stops[0]()
	start(0, dirs[0])
	know()
}

// Whoever tells of a gate that was not known may not know the gate here, either.
func TestHello_NewGateIsAnswered(t *testing.T) {
	n := openNode(t)
	if err := n.dir.Identity.Pin("c1"); err != nil {
		t.Fatal(err)
	}
	for i, c := range []struct {
		pass string
		soon int
	}{{"a", 1}, {"a", 0}, {"b", 1}} {
		hello := &peerpb.HelloRequest{
			NodeId:       "n1",
			Address:      "127.0.0.1:1",
			ClusterId:    "c1",
			BootId:       "b",
			FeatureLevel: feature.Highest,
			Gate:         &peerpb.Gate{Address: "127.0.0.1:2", Pass: c.pass},
		}
		if _, err := n.Hello(t.Context(), hello); err != nil {
			t.Fatal(err)
		}
		if len(n.discovery.GreetDue) != c.soon {
			t.Fatalf("hello %d: %d greetings are due", i, len(n.discovery.GreetDue))
		}
		if c.soon > 0 {
			<-n.discovery.GreetDue
		}
	}
}

// Who lets the gate listen for the clients of his own host alone learns why those of other hosts
// get no answer.
func TestProblems_GateOfOneHost(t *testing.T) {
	for _, c := range []struct {
		node, gate string
		instance   bool
		wrong      bool
	}{
		{"10.0.0.1:7001", "127.0.0.1:8080", true, true},
		{"10.0.0.1:7001", "127.0.0.1:8080", false, false},
		{"10.0.0.1:7001", "10.0.0.1:8080", true, false},
		{"127.0.0.1:7001", "127.0.0.1:8080", true, false},
	} {
		n := &Node{advertise: c.node, gate: &proxy.Gate{}}
		n.cfg.Gate.Advertise = c.gate
		if c.instance {
			n.cfg.Instances = []InstanceConfig{{Group: "g"}}
		}
		got := strings.Join(problem.Lines(n.gateAddressProblems(1)), "\n")
		if strings.Contains(got, "--gate-advertise") != c.wrong {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
