// SPDX-License-Identifier: Apache-2.0

package traffic

import (
	"strconv"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestFindings(t *testing.T) {
	const healthy = " chat/app/served//50"
	// A row is GROUP/KEY/OUTCOME/REASON/COUNT.
	for name, c := range map[string]struct{ rows, problem, warning string }{
		"a few":                 {"chat/app/refused/invalid/9", "", ""},
		"half":                  {"chat/app/refused/invalid/50" + healthy, "", ""},
		"stray requests":        {"chat//refused/key/900 //refused/key/900" + healthy, "", ""},
		"only an outdated key":  {"chat//refused/key/15", "API key is missing or invalid", ""},
		"one model's key":       {"code//refused/key/15" + healthy, "", "for group code"},
		"timeouts at two gates": {"code/ci/abandoned/timeout/6 code/ci/abandoned/timeout/6" + healthy, "(12 of 12", ""},
		"one key":               {"chat/ci/refused/forbidden/12" + healthy, `requests with key "ci"`, ""},
		"a wrong model":         {"/ci/refused/not_found/12" + healthy, "does not exist", ""},
		"a rare wrong model":    {"/app/refused/not_found/12" + healthy, "", ""},
		"a key at its limit":    {"chat/ci/refused/limit/900" + healthy, "", `with key "ci"`},
		"two reasons": {
			"chat/ci/refused/limit/90 chat/ci/refused/forbidden/20" + healthy, "", "limit; for 20 of them, the key may not",
		},
		"an editor": {"chat/app/abandoned/canceled/90" + healthy, "", "canceled"},
		"timeouts beside a key at its limit": {
			"chat/ci/refused/limit/900 chat/web/abandoned/timeout/12", `requests with key "web"`, `with key "ci"`,
		},
	} {
		var rows []*pb.OutcomeCount
		for row := range strings.FieldsSeq(c.rows) {
			f := strings.Split(row, "/")
			count, _ := strconv.ParseUint(f[4], 10, 64)
			rows = append(rows, &pb.OutcomeCount{Group: f[0], Key: f[1], Outcome: f[2], Reason: f[3], Count: count})
		}
		isOnly := func(lines []string, want string) bool {
			return len(lines) == min(1, len(want)) && strings.Contains(strings.Join(lines, ""), want)
		}
		problems, warnings := Findings(rows)
		if !isOnly(problem.Lines(problems), c.problem) || !isOnly(warnings, c.warning) {
			t.Errorf("%s: problems %q, warnings %q", name, problems, warnings)
		}
	}
}
