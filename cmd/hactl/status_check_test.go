// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// servePaused serves a node whose group is paused in that many full statuses, and well afterward.
func servePaused(t *testing.T, statuses int32) (endpoint string) {
	t.Helper()
	var asked atomic.Int32
	paused := problem.New(problem.GroupPaused, problem.Subject{Group: "chat"}, "group chat is paused")
	edit := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		reply, err := handle(ctx, req)
		if st, ok := reply.(*pb.StatusResponse); ok && req.(*pb.StatusRequest).GetAskOthers() {
			st.Problems = nil
			st.ProblemDetails = nil
			st.Warnings = []string{"a warning"}
			if asked.Add(1) <= statuses {
				st.ProblemDetails = []*pb.Problem{paused.Proto()}
			}
		}
		return reply, err
	}
	return newFakeNode().serve(t, grpc.UnaryInterceptor(edit))
}

func TestStatus_Check(t *testing.T) {
	t.Parallel()
	const always = 1000
	for _, c := range []struct {
		args   string
		paused int32
		code   int
		want   string
	}{
		{"", always, exitOK, "problem: group chat is paused [group-paused]"},
		{"--check", 0, exitOK, "warning: a warning"},
		{"--check", 1, exitUnwell, "the cluster is not well: group-paused"},
		{"--check -o json", always, exitUnwell, `"code": "group-paused"`},
		{"--check --ignore no-standby,group-paused", always, exitOK, "[group-paused]"},
		{"--check --ignore no-standby", always, exitUnwell, "[group-paused]"},
		{"--wait 1h", 1, exitOK, "GROUP"},
		{"--wait 10ms", always, exitUnwell, "[group-paused]"},
		{"--wait -1s", 0, exitUsage, "must not be negative"},
		{"--ignore group-paused", 0, exitUsage, "needs --check or --wait"},
		{"--check --ignore paused", 0, exitUsage, `"paused" is not a problem code`},
	} {
		args := append([]string{"status", "--endpoints", servePaused(t, c.paused)}, strings.Fields(c.args)...)
		code, stdout, stderr := runHere(t, nil, args...)
		if code != c.code || !strings.Contains(stdout+stderr, c.want) {
			t.Errorf("%q: exit code %d, %s%s", c.args, code, stdout, stderr)
		}
	}
}
