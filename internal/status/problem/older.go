// SPDX-License-Identifier: Apache-2.0

package problem

import (
	"regexp"
	"slices"
	"strings"
)

// Releases up to 0.6.0 send only a line for each problem. This file translates those lines, and is
// the only code that reads the text of a problem.

// reporter matches the node's ID that begins the line of a problem which that node has observed.
var reporter = regexp.MustCompile(`^(\S+): `)

// olderLines match the rest of a line from its beginning. The first match wins. NODE, GROUP, HOST and
// ITEM stand for the parts of the subject.
var olderLines = []struct {
	code    Code
	pattern *regexp.Regexp
}{
	{HostUnreachable, line(`host HOST, with \d+ of`)},
	{DiskFull, line(`(its storage has failed|writes to its data directory fail).*(no space left|quota)`)},
	{DiskFailed, line(`its storage has failed|writes to its data directory fail`)},
	{DiskStalled, line(`a write to its data directory is stalled`)},
	{DiskSlow, line(`its disk is slow`)},
	{DiskLowSpace, line(`low disk space`)},
	{DataDirectoryMissing, line(`its data directory .* was removed`)},
	{CertificateRevoked, line(`its certificate is revoked`)},
	{LinkCut, line(`the link between NODE and ITEM is cut`)},
	{HandshakeFails, line(`new TLS connections to NODE fail`)},
	{NodeUnreachable, line(`member NODE at `)},
	{NodeTimeout, line(`health query to member NODE `)},
	{NoLeader, line(`no leader is known`)},
	{NodeBehind, line(`the state of NODE may be stale|\d+ log entries behind|no commit index|not caught up`)},
	{ReplicaBehind, line(`off-site replica NODE is`)},
	{TooFewVoters, line(`group GROUP: cannot fail over if`)},
	{GateUnreachable, line(`its gate cannot connect to the gate of NODE at`)},
	{ServerUnreachable, line(`its gate cannot connect to the ready model server of group GROUP at`)},
	{ServerCrashLoop, line(`its model server of group GROUP has crashed`)},
	{ServerCrashLoop, line(`group GROUP: the instance of NODE is not ready \(failed, .*crash loop`)},
	{ServerWrongAnswers, line(`the model server of group GROUP on NODE gives wrong answers`)},
	{ServerStalled, line(`the engine of group GROUP on NODE makes no progress`)},
	{ServerErrors, line(`the model server of group GROUP on NODE .* gets less traffic: check its log`)},
	{ServerSlow, line(`the model server of group GROUP on NODE .* gets less traffic`)},
	{ServerNotReady, line(`group GROUP: the instance of NODE is not ready`)},
	{PromotionFailed, line(`its last promotion in group GROUP failed`)},
	{PrimaryFailing, line(`group GROUP: primary NODE does not serve clients`)},
	{StandbyIneligible, line(`group GROUP: standby NODE cannot take over`)},
	{GroupEmpty, line(`group GROUP has no primary, since no node`)},
	{GroupHeld, line(`group GROUP is held`)},
	{GroupPaused, line(`group GROUP is paused`)},
	{LeaseFailsafe, line(`its lease of group GROUP depends on failsafe`)},
	{LeaseLate, line(`group GROUP: its lease has not been renewed`)},
	{NoPrimary, line(`group GROUP( has no primary|: the lease of)`)},
	{NoStandby, line(`group GROUP: no standby c`)},
	{CapacityShort, line(`group GROUP averages`)},
	{BackupsFailing, line(`backups to .* fail`)},
}

func line(pattern string) *regexp.Regexp {
	for _, part := range []string{"NODE", "GROUP", "HOST", "ITEM"} {
		pattern = strings.ReplaceAll(pattern, part, `(?P<`+part+`>\S+)`)
	}
	return regexp.MustCompile(`(?s)^(?:` + pattern + `)`)
}

// fromLines returns a problem for each line. Its String is that line.
func fromLines(lines []string) []Problem {
	var problems []Problem
	for _, text := range lines {
		problems = append(problems, fromLine(text))
	}
	return problems
}

func fromLine(text string) Problem {
	p := Problem{Code: Other, Evidence: text}
	if match := reporter.FindStringSubmatch(text); match != nil {
		p.ReportedBy = match[1]
		p.Evidence = text[len(match[0]):]
	}
	for _, known := range olderLines {
		match := known.pattern.FindStringSubmatch(p.Evidence)
		if match == nil {
			continue
		}
		part := func(name string) string {
			if i := known.pattern.SubexpIndex(name); i >= 0 {
				return match[i]
			}
			return ""
		}
		p.Code = known.code
		p.Subject = Subject{Host: part("HOST"), Node: part("NODE"), Group: part("GROUP"), Item: part("ITEM")}
		break
	}
	if p.Node == "" && p.Code != CapacityShort { // a gate reports that about the whole group
		p.Node = p.ReportedBy
	}
	return p
}

var (
	// detail matches the end of a line from where it varies: the current cause in parentheses, or
	// the node that observes it.
	detail = regexp.MustCompile(`(?s)(?: \(| respond to | known to | according to ).*`)
	// quantity matches a word such as 12, 3.5%, 1m20s or MiB, but no name or address.
	quantity = regexp.MustCompile(`^(?:(?:\d+[hm])*\d+(?:\.\d+)?(?:%|ms|[smh])?|[KMGT]iB)[,:;]?$`)
)

// OlderID returns the part of a problem's line that stays the same for as long as the problem lasts.
// Older voters remember its start under that.
func OlderID(text string) string {
	words := strings.Fields(detail.ReplaceAllString(text, ""))
	return strings.Join(slices.DeleteFunc(words, quantity.MatchString), " ")
}
