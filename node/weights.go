// SPDX-License-Identifier: Apache-2.0

package node

import (
	"context"
	"fmt"
	"net/url"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/engine/weights/watcher"
	"github.com/hastate/hastate/internal/peerpb"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// serverWeights is what a node knows about the weights of its own servers and the others'.
type serverWeights struct {
	weights.Table
	// watchers identify the local servers, by group.
	watchers map[string]*watcher.Watcher
}

// identifyWeights returns an instance whose weights the cluster learns. inner is the one that it wraps.
func (n *Node) identifyWeights(in InstanceConfig, attached, inner adapter.Instance) adapter.Instance {
	if in.Attach.Kind == adapter.KindGRPC {
		return attached
	}
	launcher, _ := inner.(watcher.Launcher)
	watched := watcher.New(attached, watcher.Config{
		Attach:   in.Attach,
		Address:  in.Address,
		Variant:  in.Variant,
		Launcher: launcher,
		File:     n.dir.File("weights-" + url.PathEscape(in.Group) + ".json"),
		Logger:   n.log.With("group", in.Group),
		Edit:     func() string { return n.missedChanges().applying },
		OnChange: func(id weights.Identity) {
			n.weights.Set(n.cfg.NodeID, in.Group, id)
			n.discovery.GreetSoon("")
		},
	})
	if n.weights.watchers == nil {
		n.weights.watchers = map[string]*watcher.Watcher{}
	}
	n.weights.watchers[in.Group] = watched
	return watched
}

// learnPeer implements discovery.Config.OnHello.
func (n *Node) learnPeer(hello *peerpb.HelloRequest) {
	// The weights come first, because the gate makes the node's server usable.
	if mine := n.dir.Identity.ClusterID(); mine != "" && hello.GetClusterId() == mine {
		n.weights.Learn(hello.GetNodeId(), hello.GetBootId(), hello.GetWeights())
	}
	n.learnGate(hello)
}

// forgetPeer implements discovery.Config.OnForget.
func (n *Node) forgetPeer(node string) {
	n.gates.forget(node)
	n.weights.Forget(node)
}

// weightsDiffer implements coordinate.Config.WeightsDiffer.
func (n *Node) weightsDiffer(group, node, other string) bool {
	return n.weights.Group(group).Differ(node, other)
}

// weights implements routing.Live.Weights.
func (s groupsSeen) weights(group string) weights.Group {
	weights := s.n.weights.Group(group)
	if weights.Mixed {
		g, _ := s.n.machine.Group(group)
		weights.Primary = election.LastHolder(g)
	}
	return weights
}

// comparable returns a group's instances with one digest for equal models, unless the group requires
// a certain one.
func (s groupsSeen) comparable(g *pb.Group) []*pb.Instance {
	if g == nil {
		return nil
	}
	instances := s.n.machine.Instances(g.GetName())
	aliases := s.n.weights.Group(g.GetName()).Aliases
	if len(aliases) == 0 || g.GetDesiredModel() != nil {
		return instances
	}
	instances = slices.Clone(instances)
	for i, in := range instances {
		if digest := aliases[in.GetModel().GetDigest()]; digest != "" {
			instances[i] = proto.CloneOf(in)
			instances[i].Model.Digest = digest
		}
	}
	return instances
}

// weightsProblems names the local servers whose weights lose to another's.
func (n *Node) weightsProblems() (problems []problem.Problem) {
	self := n.cfg.NodeID
	for _, in := range n.cfg.Instances {
		groups := groupsSeen{n}
		weights := groups.weights(in.Group)
		if !weights.Mixed || n.holders[in.Group].Status().Status.Stopped {
			continue // a stopped server may have other files by its next start
		}

		// The primary has precedence, and then the pool's order.
		order := append([]string{weights.Primary}, groups.members(in.Group)...)
		for _, other := range order {
			if other == self {
				break
			}
			names := weights.Servers[self].Differences(weights.Servers[other])
			otherLoses := func(name string) bool { return !slices.Contains(weights.Agreeing(order, name), other) }
			names = slices.DeleteFunc(names, otherLoses)
			if len(names) == 0 {
				continue
			}
			what := weights.Servers[self].For(names[0]).Difference(weights.Servers[other].For(names[0]))
			problems = append(problems, weightsProblem(in, self, other, what, names))
			break
		}
	}
	return problems
}

// weightsProblem says that a node's server differs from another's in the named models. what is the
// difference in the first.
func weightsProblem(in InstanceConfig, node, other, what string, names []string) problem.Problem {
	models := fmt.Sprintf("%q", names[0])
	if len(names) > 1 {
		models += fmt.Sprintf(" and %d more", len(names)-1)
	}
	p := problem.New(
		problem.ServerWeightsDiffer,
		problem.Server(in.Group, node),
		"the model server of group %s on %s has %s for %s than the one on %s, so they share no requests for it",
		in.Group,
		node,
		what,
		models,
		other,
	)
	if in.Attach.Kind == "ollama" {
		return p.Fix("pull or create the same model on both")
	}
	const advice = "give both the same files and restart the wrong one, or if they differ on purpose, "
	return p.Fix(advice + "give this one its own --instance-variant").
		FixInFleet(advice + "set instance.variant for this host under the model's per_host")
}

// finishUnmovable lets running requests finish before a stop, if all servers that would take them over have
// other weights. New balanced requests go to those until resume is called.
func (n *Node) finishUnmovable(ctx context.Context) (resume func()) {
	groups := groupsSeen{n}
	isLastOfItsWeights := func(in InstanceConfig) bool {
		others := append(groups.ready(in.Group), groups.Primary(in.Group).Node)
		others = slices.DeleteFunc(others, func(id string) bool { return id == "" || id == n.cfg.NodeID })
		agrees := func(id string) bool { return !n.weightsDiffer(in.Group, n.cfg.NodeID, id) }
		return len(others) > 0 && !slices.ContainsFunc(others, agrees)
	}
	if !slices.ContainsFunc(n.cfg.Instances, isLastOfItsWeights) {
		return func() {}
	}

	ctx, cancel := context.WithTimeout(ctx, n.cfg.Gate.StopTimeout)
	defer cancel()
	n.log.Info("waiting for the running requests, because the other model servers have other weights",
		"timeout", n.cfg.Gate.StopTimeout)
	resume, err := n.Drain(ctx)
	if err != nil {
		n.log.Warn("the model server is still busy", "error", err)
	}
	return resume
}
