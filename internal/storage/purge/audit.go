// SPDX-License-Identifier: Apache-2.0

package purge

import (
	"encoding/csv"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hastate/hastate/internal/state"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// auditPair matches NAME=VALUE in the target of an audit entry. A value with a space has quotes.
var auditPair = regexp.MustCompile(`(\w+)=("(?:[^"\\]|\\.)*"|\S*)`)

// FromAudit returns the purge that an audit entry describes, if any. Up to release 0.8.0, a purge
// left no other trace. whole is false if the entry lacks some of its selectors.
func FromAudit(entry *pb.AuditEntry) (records []Record, whole bool) {
	applied := entry.GetOutcome() == "OK" || entry.GetOutcome() == "OutcomeUnknown"
	if entry.GetAction() != "ErasureService/PurgeSessions" || !applied {
		return nil, true
	}
	fields := map[string][]string{}
	for _, pair := range auditPair.FindAllStringSubmatch(entry.GetTarget(), -1) {
		value := pair[2]
		if unquoted, err := strconv.Unquote(value); err == nil && value[0] == '"' {
			value = unquoted
		}
		fields[pair[1]] = append(fields[pair[1]], value)
	}
	if fields["dry_run"] != nil {
		return nil, true
	}

	// Release 0.7.0 listed each label of its only selector separately, and the text may be cut
	// anywhere. A part of a selector would match too many sessions.
	whole = fields["omitted"] == nil
	counted := fields["selectors"] != nil
	if !counted && (!whole || len(entry.GetTarget()) > state.MaxAuditFieldBytes-cutMargin) {
		return nil, false
	}
	var selectors [][]Label
	for _, text := range fields["selector"] {
		labels, ok := parseAudited(text)
		if !ok {
			return nil, false
		}
		selectors = append(selectors, labels)
	}
	if !counted && len(selectors) > 1 {
		selectors = [][]Label{slices.Concat(selectors...)}
	}

	records = NewRecords(entry.GetUnixMs(), strings.Join(fields["group"], ""), selectors)
	for i := range records {
		records[i].Audited = true
	}
	return records, whole
}

// cutMargin is how far before its limit a text may have been cut, to keep a character whole.
const cutMargin = 4

// parseAudited reads a selector, which is one line of CSV.
func parseAudited(text string) (labels []Label, ok bool) {
	fields, err := csv.NewReader(strings.NewReader(text)).Read()
	for _, field := range fields {
		key, value, found := strings.Cut(field, "=")
		if !found {
			return nil, false
		}
		labels = append(labels, Label{Key: key, Value: value})
	}
	return labels, err == nil
}
