// SPDX-License-Identifier: Apache-2.0

package kinds

// HiddenAborts describes an API in which a server ends an aborted response like a finished one, and
// the metrics that tell them apart.
type HiddenAborts struct {
	// Path is that of the API, or empty if there is none.
	Path string
	// Enabled starts the name of a metric that exists whenever the counters are on.
	Enabled string
	// Aborted counts aborts.
	Aborted string
	// AbortedLabel selects the samples of Aborted that do.
	AbortedLabel string
	// CountsDisconnects is set if Aborted also counts the aborts of single requests, as when a
	// client disconnects.
	CountsDisconnects bool
	// Finished counts the responses that have finished if CountsDisconnects is set, and otherwise
	// their tokens.
	Finished string
	// Calls starts the sample that counts the successful calls of the endpoint that aborts some or
	// all requests.
	Calls string
	// CallBytes starts the sample that sums the sizes of their bodies, if there is one.
	CallBytes string
	// Ended counts finished and aborted responses, if there is such a metric.
	Ended string
	// StreamLabel selects the streams in Ended and in Finished.
	StreamLabel string
	// StatePath responds with 503 while the server aborts requests.
	StatePath string
}

// vllmAborts needs more than Aborted, which omits /abort_requests.
var vllmAborts = HiddenAborts{
	Path: "/v1/responses", Enabled: "vllm:request_success_total", StatePath: "/health_generate",
	Aborted: "vllm:request_success_total", AbortedLabel: `finished_reason="abort"`,
	Finished:  "vllm:request_generation_tokens_sum",
	Calls:     `http_requests_total{handler="/abort_requests",method="POST",status="2xx"`,
	CallBytes: `http_request_size_bytes_sum{handler="/abort_requests"`,
}

// sglangAborts uses the only histogram that omits aborted requests. It omits the shortest responses
// too.
var sglangAborts = HiddenAborts{
	Path: "/v1/messages", Enabled: "sglang:", StatePath: "/ready",
	Aborted: "sglang:num_aborted_requests_total", CountsDisconnects: true,
	Finished: "sglang:request_time_per_output_token_seconds_count",
	Calls:    `sglang:http_responses_total{endpoint="/abort_request",method="POST",status_code="200"`,
	Ended:    "sglang:num_requests_total", StreamLabel: `is_streaming="true"`,
}
