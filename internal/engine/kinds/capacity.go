// SPDX-License-Identifier: Apache-2.0

package kinds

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
	// Fixed is set if the server has that many slots. Others may run out of KV cache below their
	// limit.
	Fixed bool
	// Once is set if Paths must not be polled. SGLang's health check takes the scheduler's reply
	// for output, so a paused or hung engine would pass it.
	Once bool
	// LoadPath is where a server whose capacity shows only in its queue reports its current
	// requests. ReadLoad reads that response. Both are negative if it has no counts.
	LoadPath string
	ReadLoad func(response []byte) (running, queued int)
}

var (
	vllmCapacity   = Capacity{LoadPath: "/metrics", ReadLoad: vllmLoad}
	sglangCapacity = Capacity{
		Paths:    []string{"/server_info", "/get_server_info"},
		Read:     sglangLimit,
		Once:     true,
		LoadPath: "/v1/loads",
		ReadLoad: sglangLoad,
	}
)

func vllmLoad(metrics []byte) (running, queued int) {
	// The brace keeps vllm:num_requests_waiting_by_reason out.
	return int(SumMetric(metrics, "vllm:num_requests_running{",
		"")), int(SumMetric(metrics, "vllm:num_requests_waiting{", ""))
}

func sglangLoad(response []byte) (running, queued int) {
	workers := gjson.GetBytes(response, "loads").Array()
	if len(workers) == 0 {
		return -1, -1
	}
	for _, worker := range workers {
		running += int(worker.Get("num_running_reqs").Int())
		queued += int(worker.Get("num_waiting_reqs").Int())
	}
	return running, queued
}

func field(name string) func(gjson.Result) int64 {
	return func(info gjson.Result) int64 { return info.Get(name).Int() }
}

func sglangLimit(info gjson.Result) int64 {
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
