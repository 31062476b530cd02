// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"slices"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate/internal/gate/exchange"
)

// readBaseModels returns the names that are not adapters, from the response to GET /v1/models.
func readBaseModels(list []byte) (names []string) {
	for _, model := range gjson.GetBytes(list, "data").ForEach {
		if model.Get("parent").Str == "" {
			names = append(names, model.Get("id").Str)
		}
	}
	return names
}

// namesSeveralModels reports whether the attempts that run a model name more than one, as they do
// with adapters.
func namesSeveralModels(running []*exchange.Attempt) bool {
	first := ""
	for _, attempt := range running {
		info := &attempt.Request.Info
		if !info.RunsModel || info.ModelName == "" {
			continue
		}
		if first == "" {
			first = info.ModelName
		}
		if info.ModelName != first {
			return true
		}
	}
	return false
}

// countOtherAdapters counts the attempts that need another adapter than the one that came first. A
// server may have room for only one. Each name that is not among baseModels may be an adapter.
func countOtherAdapters(running []*exchange.Attempt, baseModels []string) int {
	var oldest *exchange.Attempt
	total := 0
	byAdapter := map[string]int{}
	for _, attempt := range running {
		info := &attempt.Request.Info
		if !info.RunsModel || info.ModelName == "" || slices.Contains(baseModels, info.ModelName) {
			continue
		}
		total++
		byAdapter[info.ModelName]++
		if oldest == nil || attempt.Began().Before(oldest.Began()) {
			oldest = attempt
		}
	}
	if oldest == nil {
		return 0
	}
	return total - byAdapter[oldest.Request.Info.ModelName]
}
