// SPDX-License-Identifier: Apache-2.0

package audit

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/fsm"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// describePurge records as many whole selectors as fit into an entry, and counts the rest. An
// operator repeats the purge from this text, and a part of a selector would match more sessions.
func describePurge(req *pb.PurgeSessionsRequest) string {
	selectors := req.GetAnyOf()
	if len(req.GetSelector()) > 0 {
		selectors = append([]*pb.PurgeSelector{{Selector: req.GetSelector()}}, selectors...)
	}
	head := appendFields(nil, (&pb.PurgeSessionsRequest{Group: req.GetGroup()}).ProtoReflect())
	if len(selectors) > 1 {
		head = append(head, fmt.Sprintf("selectors=%d", len(selectors)))
	}
	flags := &pb.PurgeSessionsRequest{EraseDeleted: req.GetEraseDeleted(), DryRun: req.GetDryRun()}
	tail := appendFields(nil, flags.ProtoReflect())

	var shown []string
	join := func() string {
		pairs := slices.Concat(head, shown, omitted(len(selectors)-len(shown)), tail)
		return strings.Join(pairs, " ")
	}
	text := join()
	for _, selector := range selectors {
		shown = append(shown, "selector="+quote(joinLabels(selector.GetSelector())))
		longer := join()
		if len(longer) > fsm.MaxAuditFieldBytes {
			break
		}
		text = longer
	}
	return text
}

// joinLabels writes a selector as "hactl session purge --selector" reads it: as one line of CSV.
func joinLabels(labels []string) string {
	fields := slices.Clone(labels)
	for i, label := range fields {
		if strings.ContainsAny(label, ",\"\n") {
			fields[i] = `"` + strings.ReplaceAll(label, `"`, `""`) + `"`
		}
	}
	return strings.Join(fields, ",")
}
