// SPDX-License-Identifier: Apache-2.0

package servers

import (
	"cmp"

	"github.com/tidwall/gjson"
)

// Capacity says how a server reports the number of requests that it runs at once.
type Capacity struct {
	// Paths are tried in order, until one exists.
	Paths []string
	// Read returns the number in the response, or 0 if it has none.
	Read func(gjson.Result) int64
	// Fixed is set if the server has that many slots. Others may run out of KV cache below their limit.
	Fixed bool
}

func field(name string) func(gjson.Result) int64 {
	return func(info gjson.Result) int64 { return info.Get(name).Int() }
}

func sglangCapacity(info gjson.Result) int64 {
	limit := info.Get("max_running_requests").Int()
	if limit == 0 { // SGLang then derives a limit in the thousands, which says nothing about its capacity
		return 0
	}
	var sum int64 // over the data-parallel workers
	for _, worker := range info.Get("internal_states.#.effective_max_running_requests_per_dp").Array() {
		sum += worker.Int()
	}
	return cmp.Or(sum, limit)
}
