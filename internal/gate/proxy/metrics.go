// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/gate/clientside"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/traffic"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// metrics count requests at their client's gate. newMetrics describes each of them.
type metrics struct {
	requests    *traffic.Metric
	retries     *traffic.Metric
	broken      *traffic.Metric
	unprotected *traffic.Metric
	unspooled   *traffic.Metric
	duration    *traffic.Metric
	firstByte   *traffic.Metric
	outcomes    *traffic.Metric
	firstToken  *traffic.Metric
	waited      *traffic.Metric
	tokens      *tokenMetrics
	// all has the metrics above, the rejections and the gauges.
	all []prometheus.Collector
}

// The buckets of the histograms, in seconds.
var (
	durationBuckets  = []float64{.001, .005, .025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300}
	firstByteBuckets = []float64{.005, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60}
)

// newMetrics creates a gate's metrics. It also sets the counter of rejections, which the halves
// share.
func newMetrics(g *Gate) *metrics {
	set := &g.shared.Traffic.Metrics
	counterByGroup := func(name, help string, moreLabels ...string) *traffic.Metric {
		return set.Counter(name, help, append([]string{"group"}, moreLabels...)...)
	}

	m := &metrics{tokens: newTokenMetrics()}
	m.requests = counterByGroup("hastate_gate_requests_total",
		"Completed client requests, by status code (499: the client disconnected; "+
			"a gRPC status counts as its HTTP equivalent).",
		"code")
	m.retries = counterByGroup("hastate_gate_retries_total",
		"Request retries (attempts after the first).")
	m.broken = counterByGroup("hastate_gate_broken_total",
		"Responses aborted while the client was waiting for the rest.")
	m.unprotected = counterByGroup("hastate_gate_unprotected_total",
		"Inference requests on routes with resume that at some point would not have survived the loss of their "+
			"server, by reason.",
		"reason")
	m.unspooled = counterByGroup("hastate_gate_unspooled_total",
		"Uploads sent to the primary without protection because the spool could not take them, by reason "+
			"(too_large, spool_full, disk_full or disk_error).",
		"reason")
	g.shared.Rejections = counterByGroup("hastate_gate_rejections_total",
		"Requests refused by a client limit (rate, concurrent, body or held), by a full queue (queue), "+
			"for lack of CPU (overload), "+
			"on a protected route (path), for their API key (key) or for an unknown model (model).",
		"reason")

	m.duration = set.Histogram("hastate_gate_request_seconds",
		"Time from a request's headers to the end of its response.",
		durationBuckets, "group")
	m.firstByte = set.Histogram("hastate_gate_first_byte_seconds",
		"Time from a request's headers to the first body byte of a successful response, including time held. "+
			"Recorded when the response ends.",
		firstByteBuckets, "group")

	m.outcomes = counterByGroup("hastate_gate_outcomes_total",
		"Client requests without health checks, by the name of the client's key, "+
			"by outcome (served, failed, refused or abandoned) and by its reason.",
		"key", "outcome", "reason")
	m.waited = counterByGroup("hastate_gate_waited_seconds_total",
		"Time that requests were queued or held, by the name of the client's key. Recorded when a request ends.",
		"key")
	m.firstToken = set.Histogram("hastate_gate_first_token_seconds",
		"Time from an inference request's headers to its first output, by the name of the client's key. "+
			"Recorded when the response ends.",
		firstByteBuckets, "group", "key")

	m.all = []prometheus.Collector{
		m.requests,
		m.retries,
		m.broken,
		m.unprotected,
		m.duration,
		m.firstByte,
		m.outcomes,
		m.waited,
		m.firstToken,
		m.tokens,
		m.unspooled,
		g.shared.Rejections,
		gaugeFunc("hastate_gate_clients",
			"Clients tracked for per-client limits.",
			g.admission.countClients),
		gaugeFunc("hastate_gate_requests",
			"Requests in progress, including those forwarded by other gates.",
			g.requests.Load),
		gaugeFunc("hastate_gate_kept_bytes",
			"Bytes of buffered requests and output that count against gate.limits.kept_bytes.",
			g.shared.Kept.Load),
		gaugeFunc("hastate_gate_spool_bytes",
			"Bytes of disk space reserved for uploads, which count against gate.limits.spool_bytes.",
			g.spool.Reserved),
	}
	return m
}

func gaugeFunc(name, help string, read func() int64) prometheus.Collector {
	opts := prometheus.GaugeOpts{Name: name, Help: help}
	return prometheus.NewGaugeFunc(opts, func() float64 { return float64(read()) })
}

// count records a request that has ended. Of another gate's request it counts only the tokens,
// because that gate counts the rest.
func (m *metrics) count(call *request, outcome exchange.Outcome) {
	m.tokens.count(call)
	if call.Role != exchange.Client {
		return
	}
	group := call.Label()
	result := &call.Result
	firstByte := call.reply.firstByte

	m.requests.Add(1, group, strconv.Itoa(outcome.Code))
	m.duration.Add(time.Since(call.Began).Seconds(), group)
	if !firstByte.IsZero() && outcome.Code < http.StatusBadRequest {
		m.firstByte.Add(firstByte.Sub(call.Began).Seconds(), group)
	}
	if result.Retries > 0 {
		m.retries.Add(float64(result.Retries), group)
	}
	if result.Unprotected != nil {
		m.unprotected.Add(1, group, result.Unprotected.Cause)
	}
	if outcome.Broken() {
		m.broken.Add(1, group)
	}
}

// countEnding records a client's request by its key and its outcome.
func (g *Gate) countEnding(call *request, ending traffic.Ending) {
	if call.Role != exchange.Client || call.Info.HealthCheck {
		return
	}
	isWork := call.NeedsSlot() || call.Info.RunsModel || call.Info.Session
	g.shared.Traffic.CountEnding(ending, isWork)

	m := g.metrics
	m.outcomes.Add(1, ending.Group, ending.Key, ending.Outcome, ending.Reason)
	m.waited.Add((call.Result.Held + call.Result.Queued).Seconds(), ending.Group, ending.Key)
	hasOutput := call.reply.code < http.StatusBadRequest && !call.reply.firstOutput.IsZero()
	if isWork && hasOutput && !call.Info.SkipsEngine {
		m.firstToken.Add(call.reply.firstOutput.Sub(call.Began).Seconds(), ending.Group, ending.Key)
	}
}

// countsTraffic reports whether a request belongs in this gate's request counts.
func (g *Gate) countsTraffic(call *request) bool {
	return g.cfg.Traffic != nil && call.Role == exchange.Client && !call.Info.HealthCheck
}

// countTraffic records a client's request in Config.Traffic, by what the client got. It leaves out
// those that end through the client's own fault: it has timed out, was refused, or has left.
func (g *Gate) countTraffic(call *request, outcome exchange.Outcome) {
	if !g.countsTraffic(call) || call.Slow.Load() || call.Result.RefusedByMember {
		return
	}
	responded := call.Result.Status != 0
	if !responded && call.endedByClient(outcome) {
		return
	}

	var counts pb.RequestCounts
	var firstToken time.Duration // 0 if there was none
	switch {
	case !responded || outcome.Broken():
		counts.Failed = 1
	case outcome.Code >= http.StatusInternalServerError:
		counts.ServerErrors = 1
	default:
		counts.Served = 1
		wasMoved := call.Result.Retries > 0 || call.Result.Fallback != ""
		if wasMoved && outcome.Code < http.StatusBadRequest {
			counts.Saved = 1 // it would have failed without the gate
		}
		firstByte := call.reply.firstByte
		if call.Info.RunsModel && outcome.Code < http.StatusBadRequest && !firstByte.IsZero() {
			firstToken = max(1, firstByte.Sub(call.Began)) // never 0, which means none
		}
	}
	g.cfg.Traffic.Count(call.Group, &counts, firstToken)
}

// endedByClient reports whether the client is the reason why no server has responded: the gate has
// refused the request, or the client has left while nothing was wrong.
func (call *request) endedByClient(outcome exchange.Outcome) bool {
	if outcome.Code == codeGone {
		// A client that leaves during a retry or a failover has given up because of that.
		return call.Result.Retries == 0 && !clientside.PrimaryLost(call.Exchange)
	}
	return outcome.Code < codeGone // the gate's own 4xx
}

// logAccess writes one line. The query is left out, because it may hold secrets.
func logAccess(call *request, r *http.Request, outcome exchange.Outcome, keyName string) {
	log := call.Log(outcome)
	result := &call.Result

	// Add the keys that only some requests have.
	if id := call.Spans.TraceID(); id != "" {
		log = log.With("trace_id", id)
	}
	if obstacle := result.Unprotected; obstacle != nil {
		log = log.With("unprotected", obstacle.Cause, "unprotected_detail", obstacle.Detail)
	}
	if result.Buffered != nil {
		log = log.With("text_buffered", result.Buffered.Detail)
	}
	if result.Restarted {
		log = log.With("reasoning_restarted", true)
	}
	if keyName != "" {
		log = log.With("key_name", keyName)
	}
	if tokens := call.tokens; tokens.Input+tokens.Output > 0 {
		log = log.With("model", call.Info.ModelName, "input_tokens", tokens.Input, "output_tokens", tokens.Output)
	}

	log.Info("request",
		"group", call.Group,
		"method", r.Method,
		"host", r.Host,
		"path", r.URL.Path,
		"protocol", r.Proto,
		"client", r.RemoteAddr,
		"code", outcome.Code,
		"bytes", call.reply.written,
		"broken", outcome.Broken(),
		"duration", time.Since(call.Began),
		"held", result.Held,
		"retries", result.Retries,
		"answered_by", result.Node,
		"from_gate", call.FromGate())
}
