// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// minUnserved is the least number of requests in a minute that status mentions.
const minUnserved = 10

// advice explains the reasons for refused and abandoned requests.
var advice = map[string]string{
	RefusedKey:        "their API key is missing or invalid: give the application a current one",
	RefusedForbidden:  "the key may not use that model, or the path is not allowed",
	RefusedNotFound:   "the model or the path does not exist: compare it with /v1/models",
	RefusedTooLarge:   "their bodies are too large",
	RefusedLimit:      "they exceed the client's rate or concurrency limit",
	RefusedOverload:   "the servers and the queue are full: add a server or reduce the load",
	RefusedInvalid:    `they are invalid: search the gate's log for "request refused"`,
	AbandonedTimeout:  "clients gave up before any output: check the servers' speed and the clients' timeouts",
	AbandonedCanceled: "clients canceled them, or left during the response",
}

// Findings says which groups and keys had most of their requests refused or abandoned. rows are the
// last minute of all gates.
func Findings(rows []*pb.OutcomeCount) (problems []problem.Problem, warnings []string) {
	var f findings

	// Anyone can send requests without a valid key, so they are judged apart from the rest.
	var stray, known []*pb.OutcomeCount
	for _, row := range rows {
		if row.GetReason() == RefusedKey && row.GetKey() == "" {
			stray = append(stray, row)
		} else {
			known = append(known, row)
		}
	}
	anyServed := slices.ContainsFunc(known, func(row *pb.OutcomeCount) bool { return row.GetOutcome() == Served })
	byGroup := splitBy(known, (*pb.OutcomeCount).GetGroup)
	if !anyServed && total(stray) >= total(known) {
		f.judge(problem.Subject{}, "to this cluster", stray)
	} else {
		// A group that gets no other requests may have an application with an outdated key.
		for group, own := range splitBy(stray, (*pb.OutcomeCount).GetGroup) {
			if group != "" && byGroup[group] == nil && mostlyUnserved(own) {
				warning := describe(problem.Subject{Group: group}, "for group "+group, own)
				f.warnings = append(f.warnings, warning.String())
			}
		}
	}

	// A key gets a line only for requests that the line of no group explains.
	var rest []*pb.OutcomeCount
	for group, own := range byGroup {
		if group == "" || !f.judge(problem.Subject{Group: group}, "for group "+group, own) {
			rest = append(rest, own...)
		} else if mayBeHealthy(own) {
			rest = append(rest, ofTroubledKeys(own)...) // a warning does not explain a problem
		}
	}
	allOfKey := splitBy(known, (*pb.OutcomeCount).GetKey)
	for key, own := range splitBy(rest, (*pb.OutcomeCount).GetKey) {
		switch {
		case !mostlyUnserved(allOfKey[key]):
		case key != "":
			f.judge(problem.Subject{Key: key}, fmt.Sprintf("with key %q", key), own)
		case !anyServed:
			f.judge(problem.Subject{Item: "no key"}, "without a key", own)
		}
	}

	slices.SortFunc(f.problems, func(a, b problem.Problem) int { return cmp.Compare(a.Evidence, b.Evidence) })
	slices.Sort(f.warnings)
	return f.problems, f.warnings
}

type findings struct {
	problems []problem.Problem
	warnings []string
}

// judge adds a line if most requests of a subject were refused or abandoned, and reports whether it
// has.
func (f *findings) judge(subject problem.Subject, which string, rows []*pb.OutcomeCount) bool {
	if !mostlyUnserved(rows) {
		return false
	}
	p := describe(subject, which, rows)
	if mayBeHealthy(rows) {
		f.warnings = append(f.warnings, p.String())
	} else {
		f.problems = append(f.problems, p)
	}
	return true
}

// mayBeHealthy reports whether healthy clients also cause the most frequent reason: a batch job runs
// at its limit, and an editor cancels completions. rows must have unserved requests.
func mayBeHealthy(rows []*pb.OutcomeCount) bool {
	reason := mostFrequent(unserved(rows), (*pb.OutcomeCount).GetReason)
	return reason == RefusedLimit || reason == AbandonedCanceled
}

// ofTroubledKeys returns the rows of the keys whose requests are a problem by themselves.
func ofTroubledKeys(rows []*pb.OutcomeCount) (troubled []*pb.OutcomeCount) {
	for _, own := range splitBy(rows, (*pb.OutcomeCount).GetKey) {
		if mostlyUnserved(own) && !mayBeHealthy(own) {
			troubled = append(troubled, own...)
		}
	}
	return troubled
}

// describe returns the problem of a subject. which names its requests.
func describe(subject problem.Subject, which string, rows []*pb.OutcomeCount) problem.Problem {
	lost := unserved(rows)
	detail := fmt.Sprintf("%d of %d in the last minute", total(lost), total(rows))
	if len(splitBy(rows, (*pb.OutcomeCount).GetKey)) > 1 {
		detail += fmt.Sprintf(", above all with key %q", mostFrequent(lost, (*pb.OutcomeCount).GetKey))
	}
	return problem.New(problem.RequestsUnserved, subject,
		"most requests %s were refused or abandoned (%s)", which, detail).
		Fix("%s", explain(lost))
}

// explain gives the reasons for unserved requests, the most frequent first.
func explain(lost []*pb.OutcomeCount) string {
	byReason := splitBy(lost, (*pb.OutcomeCount).GetReason)
	reasons := slices.SortedFunc(maps.Keys(byReason), func(a, b string) int {
		return cmp.Or(cmp.Compare(total(byReason[b]), total(byReason[a])), cmp.Compare(a, b))
	})
	var parts []string
	for _, reason := range reasons {
		text := cmp.Or(advice[reason], "see the gate's log")
		if len(reasons) > 1 {
			text = fmt.Sprintf("for %d of them, %s", total(byReason[reason]), text)
		}
		parts = append(parts, text)
	}
	return strings.Join(parts, "; ")
}

func mostFrequent(rows []*pb.OutcomeCount, field func(*pb.OutcomeCount) string) string {
	parts := splitBy(rows, field)
	return slices.MaxFunc(slices.Sorted(maps.Keys(parts)), func(a, b string) int {
		return cmp.Compare(total(parts[a]), total(parts[b]))
	})
}

func mostlyUnserved(rows []*pb.OutcomeCount) bool {
	count := total(unserved(rows))
	return count >= minUnserved && 2*count > total(rows)
}

func unserved(rows []*pb.OutcomeCount) []*pb.OutcomeCount {
	return slices.DeleteFunc(slices.Clone(rows), func(row *pb.OutcomeCount) bool {
		return row.GetOutcome() != Refused && row.GetOutcome() != Abandoned
	})
}

func total(rows []*pb.OutcomeCount) (sum uint64) {
	for _, row := range rows {
		sum += row.GetCount()
	}
	return sum
}

func splitBy(rows []*pb.OutcomeCount, field func(*pb.OutcomeCount) string) map[string][]*pb.OutcomeCount {
	parts := map[string][]*pb.OutcomeCount{}
	for _, row := range rows {
		parts[field(row)] = append(parts[field(row)], row)
	}
	return parts
}
