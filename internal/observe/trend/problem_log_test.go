// SPDX-License-Identifier: Apache-2.0

package trend

import (
	"log/slog"
	"regexp"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestProblemLog_HasEachCauseOnce(t *testing.T) {
	notReady := problem.Problem{Code: problem.ServerNotReady, Subject: problem.Server("chat", "n1")}
	crashes := problem.Problem{Code: problem.ServerCrashLoop, Subject: notReady.Subject}
	event := regexp.MustCompile(`(began|ended)" code=(\S+) node_id=n1 group=chat`)
	var output strings.Builder
	log := problemLog{logger: slog.New(slog.NewTextHandler(&output, nil))}

	for i, step := range []struct {
		problems []problem.Problem
		want     string
	}{
		{[]problem.Problem{notReady}, "began server-not-ready"},
		{[]problem.Problem{notReady}, ""},
		{[]problem.Problem{notReady, crashes}, "began server-crash-loop"},
		{[]problem.Problem{crashes}, "ended server-not-ready"},
		{[]problem.Problem{notReady, crashes}, ""},
		{nil, "ended server-crash-loop"},
	} {
		output.Reset()
		log.update(&pb.StatusResponse{ProblemDetails: problem.Fold(step.problems, nil)})
		var events []string
		for _, match := range event.FindAllStringSubmatch(output.String(), -1) {
			events = append(events, match[1]+" "+match[2])
		}
		if strings.Join(events, ", ") != step.want {
			t.Errorf("step %d logs %q, want %q", i, &output, step.want)
		}
	}
}
