// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/attempts"
	"github.com/hastate/hastate/internal/gate/exchange"
)

func TestCountOtherAdapters(t *testing.T) {
	baseModels := readBaseModels([]byte(
		`{"data":[{"id":"base","parent":null},{"id":"alias"},{"id":"a","parent":"base"},{"id":"b","parent":"base"}]}`))
	for models, want := range map[string]int{
		"base alias":         0,
		"base a a alias":     0,
		"base a b b base":    2,
		"b b a":              1,
		"base:a base:b base": 1, // SGLang's names
	} {
		var running []*exchange.Attempt
		for model := range strings.FieldsSeq(models) {
			attempt := &exchange.Attempt{Request: &exchange.Exchange{}}
			attempt.Request.Info.RunsModel = true
			attempt.Request.Info.ModelName = model
			attempt.Start(t.Context(), attempts.Balanced)
			running = append(running, attempt)
		}
		if got := countOtherAdapters(running, baseModels); got != want {
			t.Errorf("of %q, %d may wait for their adapter, want %d", models, got, want)
		}
	}
}
