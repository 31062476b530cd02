// SPDX-License-Identifier: Apache-2.0

package servers

// HiddenAborts describes an API in which a server ends an aborted response like a finished one, and
// the metrics that tell them apart.
type HiddenAborts struct {
	// Path is that of the API, or empty if there is none.
	Path string
	// Enabled starts the name of a metric that exists whenever the counters are on.
	Enabled string
	// Aborted counts aborts, in the samples that have AbortedLabel.
	Aborted, AbortedLabel string
	// CountsDisconnects is set if Aborted also counts the aborts of single requests, as when a client disconnects.
	CountsDisconnects bool
	// Finished counts the responses that have finished if CountsDisconnects is set, and otherwise their tokens.
	Finished string
	// StatePath responds with 503 while the server aborts requests.
	StatePath string
}

// vllmAborts has two counters, because /abort_requests shows only in what it leaves out.
var vllmAborts = HiddenAborts{
	Path: "/v1/responses", Enabled: "vllm:request_success_total", StatePath: "/health_generate",
	Aborted: "vllm:request_success_total", AbortedLabel: `finished_reason="abort"`,
	Finished: "vllm:request_generation_tokens_sum",
}

// sglangAborts uses the only histogram that omits aborted requests. It omits the shortest responses too.
var sglangAborts = HiddenAborts{
	Path: "/v1/messages", Enabled: "sglang:", StatePath: "/ready",
	Aborted: "sglang:num_aborted_requests_total", CountsDisconnects: true,
	Finished: "sglang:request_time_per_output_token_seconds_count",
}
