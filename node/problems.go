// SPDX-License-Identifier: Apache-2.0

package node

import (
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/status/problem"
)

// Problems is what is wrong with this node, one line each: what keeps it from its work, and what
// will.
func (n *Node) Problems() []string { return problem.Lines(n.problems()) }

// problems is Problems as values.
func (n *Node) problems() []problem.Problem {
	// That no leader is known, or that the node is behind, the status says by itself.
	problems := slices.Concat(
		n.stateProblems(), n.discovery.Problems(), n.gateAddressProblems(n.discovery.Peers()),
		n.recovery.Problems(), n.routes.Problems(), n.gate.Problems(), n.promotionProblems(),
		n.taskProblems(), n.backups.Problems(), n.crashProblems(), n.weightsProblems(),
		withCode(problem.DataDirectoryMissing, n.dir.Problem()), n.revocationProblems(), n.removedHosts.problems(),
	)
	if n.cfg.Problems != nil {
		problems = append(problems, withCode(problem.Other, n.cfg.Problems()...)...)
	}
	if n.cfg.ProblemDetails != nil {
		for _, message := range n.cfg.ProblemDetails() {
			problems = append(problems, problem.FromProto(message))
		}
	}
	for _, c := range n.cfg.Certificates {
		for _, p := range withCode(problem.CertificateInvalid, strings.Join(c.Problems(), "; ")) {
			p.Item = c.loaded.Name()
			isSame := func(other problem.Problem) bool { return other.Evidence == p.Evidence }
			if !slices.ContainsFunc(problems, isSame) { // the gate may have the same file
				problems = append(problems, p)
			}
		}
	}
	return problems
}

// withCode returns a problem of this node for each line that is not empty. It is for the packages
// below package problem, whose lines have their advice in them.
func withCode(code problem.Code, lines ...string) (problems []problem.Problem) {
	for _, line := range lines {
		if line != "" {
			problems = append(problems, problem.Problem{Code: code, Evidence: line})
		}
	}
	return problems
}

// taskProblems names the optional tasks that fail or hang.
func (n *Node) taskProblems() (problems []problem.Problem) {
	lines := n.tasks.Problems()
	for _, task := range slices.Sorted(maps.Keys(lines)) {
		problems = append(problems, problem.New(problem.TaskFailing, problem.Subject{Item: task}, "%s", lines[task]))
	}
	return problems
}

// gateAddressProblems has one if no other host can reach the gate beside an instance here. Other
// gates would ask themselves.
func (n *Node) gateAddressProblems(others int) []problem.Problem {
	if n.gate == nil || len(n.cfg.Instances) == 0 || others == 0 {
		return nil
	}
	at := n.gateAdvertise()
	if !onlyHere(at) || onlyHere(n.advertise) {
		return nil
	}
	return []problem.Problem{
		problem.New(problem.GateUnreachable, problem.Subject{},
			"gates on other hosts cannot reach its gate at %s, so their clients cannot reach a primary on this node",
			at).
			Fix("set --gate-listen to an address of this host, or set --gate-advertise").
			FixInFleet("correct the host's address in fleet.yaml"),
	}
}

func onlyHere(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && input.Loopback(host)
}
