// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/hastate/hastate/gate/internal/usage"
	"github.com/hastate/hastate/gate/resume"
)

func TestTokens_AsksForUsage(t *testing.T) {
	echo := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(body)
	})
	const asked = `{"stream":true,"stream_options":{"include_usage":true}}`
	twoSteps(t, echo, func(t *testing.T, _, entry *node) { //nolint:thelper // the body of the test
		for body, changed := range map[string]bool{
			`{"stream":true}`:                                                  true,
			`{"stream":true,"stream_options":null}`:                            true,
			`{"stream":true,"stream_options":{"include_usage": false}}`:        true,
			`{"stream":true,"stream_options":{"continuous_usage_stats":true}}`: false,
			`{"stream":false}`:                                                 false,
		} {
			if _, got := ask(t, entry, "POST", chatPath, body); changed && got != asked || !changed && got != body {
				t.Errorf("for %s, the server got %s", body, got)
			}
		}
	}, func(c *Config) { c.Resume, c.Kind = resume.Auto, func(string) string { return "vllm" } })
}

func TestTokens_BoundsTheModelLabels(t *testing.T) {
	m, x := newTokenMetrics(), &exchange{}
	x.keyName, x.tokens = "team", usage.Counts{Input: 1}
	for i := range 3 * maxModelLabels {
		x.ModelName = fmt.Sprint("\xff", i)
		m.count(x)
	}
	if !m.DeleteLabelValues("", "other", "team", "input") || len(m.models) != maxModelLabels || m.label("\xff0") != "?0" || m.label(strings.Repeat("x", 1e4)) != "other" {
		t.Errorf("the labels are %v", m.models)
	}
}
