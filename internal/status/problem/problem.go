// SPDX-License-Identifier: Apache-2.0

// Package problem has the values that status reports: what is wrong, with what, and since when.
//
// To add a problem:
//
//  1. Give it a Code and a row in the catalog in codes.go. The row names the problems that it can be
//     a consequence of.
//
//  2. Add an entry for the code to docs/troubleshooting.md. A test keeps the two in step.
//
//  3. Return it from node.problems if one node observes it, or add it in api.Services.problems if it
//     follows from the cluster's state:
//
//     problem.New(problem.DiskSlow, problem.Subject{}, "its disk is slow: writes take %v", took).
//     Fix("check what else uses the disk")
//
// Status does the rest. It completes the subject, merges the reports of several nodes, folds
// consequences into their causes, tracks the start, and renders the text.
package problem

import (
	"cmp"
	"fmt"
	"time"

	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Subject is what a problem is about. Status derives Host from Node. An empty subject means the node
// that reports the problem, or the cluster if none does.
type Subject struct {
	Host string
	Node string
	// Group is the model. With Node, the subject is that node's model server.
	Group string
	// Key is the name of a client's API key.
	Key string
	// Item tells problems apart that have the same code and subject otherwise, such as two tasks.
	Item string
}

// Server returns the subject that is a node's model server of a group.
func Server(group, node string) Subject { return Subject{Group: group, Node: node} }

// Problem is something that an operator should fix. Decisions read its code and its subject, never
// its text.
type Problem struct {
	Code Code
	Subject
	// Evidence says what was observed. It names the subject, or says "it" for the reporting node.
	Evidence string
	// Advice says what to do, and may be empty. In a fleet, its flags become keys of fleet.yaml.
	Advice string
	// FleetAdvice replaces Advice in a fleet, unless it is empty.
	FleetAdvice string
	// ReportedBy is the node that has observed it, or empty if it follows from the cluster's state.
	ReportedBy string
	// Since is when it began. If it is zero, status uses the time when a voter first saw it.
	Since time.Time
}

// New returns a problem with formatted evidence.
func New(code Code, subject Subject, format string, args ...any) Problem {
	return Problem{Code: code, Subject: subject, Evidence: fmt.Sprintf(format, args...)}
}

// Fix returns the problem with formatted advice.
func (p Problem) Fix(format string, args ...any) Problem {
	p.Advice = fmt.Sprintf(format, args...)
	return p
}

// FixInFleet returns the problem with other advice for the user of a fleet file.
func (p Problem) FixInFleet(format string, args ...any) Problem {
	p.FleetAdvice = fmt.Sprintf(format, args...)
	return p
}

// From returns the problem as a node reports it. That node is the subject if there is no other.
func (p Problem) From(node string) Problem {
	p.ReportedBy = node
	if p.Subject == (Subject{Item: p.Item}) {
		p.Node = node
	}
	return p
}

// String returns the problem's line.
func (p Problem) String() string {
	line := p.Evidence
	if p.ReportedBy != "" {
		line = p.ReportedBy + ": " + line
	}
	if p.Advice != "" {
		line += ": " + p.Advice
	}
	return line
}

// Lines returns the line of each problem.
func Lines(problems []Problem) []string {
	var lines []string
	for _, p := range problems {
		lines = append(lines, p.String())
	}
	return lines
}

// Proto returns the problem as a message.
func (p Problem) Proto() *pb.Problem {
	message := &pb.Problem{
		Code:       string(p.Code),
		Host:       p.Host,
		NodeId:     p.Node,
		Group:      p.Group,
		Key:        p.Key,
		Item:       p.Item,
		Evidence:   p.Evidence,
		Advice:     p.Advice,
		ReportedBy: p.ReportedBy,
		Text:       p.String(),
	}
	if !p.Since.IsZero() {
		message.SinceUnixMs = p.Since.UnixMilli()
	}
	return message
}

// FromProto undoes Proto.
func FromProto(message *pb.Problem) Problem {
	p := Problem{
		Code:       cmp.Or(Code(message.GetCode()), Other),
		Host:       message.GetHost(),
		Node:       message.GetNodeId(),
		Group:      message.GetGroup(),
		Key:        message.GetKey(),
		Item:       message.GetItem(),
		Evidence:   message.GetEvidence(),
		Advice:     message.GetAdvice(),
		ReportedBy: message.GetReportedBy(),
	}
	if since := message.GetSinceUnixMs(); since != 0 {
		p.Since = time.UnixMilli(since)
	}
	return p
}

// Report adds a node's own problems to its response to another node.
func Report(response *peerpb.DrainsResponse, problems []Problem) {
	response.Problems = Lines(problems)
	for _, p := range problems {
		reported := &peerpb.ReportedProblem{Problem: p.Proto(), FleetAdvice: p.FleetAdvice}
		response.ReportedProblems = append(response.ReportedProblems, reported)
	}
}

// Reported undoes Report.
func Reported(response *peerpb.DrainsResponse) []Problem {
	var problems []Problem
	for _, reported := range response.GetReportedProblems() {
		p := FromProto(reported.GetProblem())
		p.FleetAdvice = reported.GetFleetAdvice()
		problems = append(problems, p)
	}
	return problems
}
