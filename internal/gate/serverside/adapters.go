// SPDX-License-Identifier: Apache-2.0

package serverside

import "github.com/hastate/hastate/internal/gate/exchange"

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
