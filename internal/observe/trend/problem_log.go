// SPDX-License-Identifier: Apache-2.0

package trend

import (
	"log/slog"
	"maps"
	"slices"

	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// problemLog logs when problems begin and end.
type problemLog struct {
	logger *slog.Logger
	// open has the problems whose beginning was logged, by problem.Cluster.ID.
	open map[string]*pb.Problem
}

// update logs the changes since the last status. A problem that has become the consequence of
// another one has not ended.
func (l *problemLog) update(status *pb.StatusResponse) {
	cluster := problem.In(status)
	open := map[string]*pb.Problem{}
	for _, cause := range status.GetProblemDetails() {
		id := cluster.ID(problem.FromProto(cause))
		if l.open[id] == nil {
			l.logger.Warn("problem began", append(attributes(cause), "problem", cause.GetText())...)
		}
		open[id] = cause
		for _, related := range cause.GetRelated() {
			if id := cluster.ID(problem.FromProto(related)); l.open[id] != nil {
				open[id] = l.open[id]
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l.open)) {
		if open[id] == nil {
			l.logger.Info("problem ended", attributes(l.open[id])...)
		}
	}
	l.open = open
}

// attributes returns a problem's code and subject. The logger's own "node" is the voter.
func attributes(p *pb.Problem) []any {
	all := []any{"code", p.GetCode()}
	for _, part := range []struct{ name, value string }{
		{"host", p.GetHost()}, {"node_id", p.GetNodeId()}, {"group", p.GetGroup()}, {"key", p.GetKey()},
	} {
		if part.value != "" {
			all = append(all, part.name, part.value)
		}
	}
	return all
}
