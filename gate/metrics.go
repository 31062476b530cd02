// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"log/slog"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
)

// metrics are the figures of a gate. Requests that another gate has sent are counted there.
type metrics struct {
	requests    *prometheus.CounterVec
	duration    *prometheus.HistogramVec
	firstByte   *prometheus.HistogramVec
	hold        *prometheus.HistogramVec
	retries     *prometheus.CounterVec
	broken      *prometheus.CounterVec
	resumes     *prometheus.CounterVec
	fallbacks   *prometheus.CounterVec
	balanced    *prometheus.CounterVec
	rejections  *prometheus.CounterVec
	unprotected *prometheus.CounterVec
	current     []prometheus.Collector
	pools       *poolMetrics
	tokens      *tokenMetrics
}

func newMetrics(g *Gate) *metrics {
	gauge := func(name, help string, read func() int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(read()) })
	}
	group := []string{"group"}
	m := &metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_requests_total", Help: "Completed client requests, by status code (499: the client disconnected; a gRPC status counts as its HTTP equivalent).",
		}, []string{"group", "code"}),
		duration: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "hastate_gate_request_seconds", Help: "Time from a request's headers to the end of its response.",
			Buckets: []float64{.001, .005, .025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60, 300},
		}, group),
		firstByte: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "hastate_gate_first_byte_seconds", Help: "Time from a request's headers to the first body byte of a successful response, including time held. Recorded when the response ends.",
			Buckets: []float64{.005, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
		}, group),
		hold: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: "hastate_gate_held_seconds", Help: "Time that a request waited for a primary. Requests that did not wait are not counted.",
			Buckets: []float64{.025, .1, .25, .5, 1, 2.5, 5, 10, 30, 60},
		}, group),
		retries: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_retries_total", Help: "Request retries (attempts after the first).",
		}, group),
		broken: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_broken_total", Help: "Responses aborted while the client was waiting for the rest.",
		}, group),
		resumes: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_resumes_total", Help: "Streams on routes with resume that lost their primary: resumed by the next primary, refused, or failed.",
		}, []string{"group", "result"}),
		fallbacks: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_fallbacks_total", Help: "Attempts at a fallback target (standby, local or url), by result: served or failed.",
		}, []string{"group", "target", "result"}),
		balanced: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_balanced_total", Help: "Balanced requests by the node that served them, and why: first (choice), overflow (that was full) or queued (all were full).",
		}, []string{"group", "server", "choice"}),
		rejections: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_rejections_total", Help: "Requests refused by a client limit (rate, concurrent, body or held), by a full queue (queue), on a protected route (path), for their API key (key), for an unknown model (model) or because they crash servers (crash).",
		}, []string{"group", "reason"}),
		unprotected: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "hastate_gate_unprotected_total", Help: "Inference requests on routes with resume that at some point would not have survived the loss of their server, by reason.",
		}, []string{"group", "reason"}),
		current: []prometheus.Collector{
			gauge("hastate_gate_clients", "Clients tracked for per-client limits.", g.admission.countClients),
			gauge("hastate_gate_requests", "Requests in progress, including those forwarded by other gates.", g.requests.Load),
			gauge("hastate_gate_held_requests", "Requests waiting for a primary.", g.held.Load),
			gauge("hastate_gate_kept_bytes", "Bytes of buffered requests and output that count against gate.limits.kept_bytes.", g.kept.Load),
			prometheus.NewCounterFunc(prometheus.CounterOpts{
				Name: "hastate_gate_polls_total", Help: "Requests to other gates for their load or for a sign of life.",
			}, func() float64 { return float64(g.gates.Sent()) }),
		},
	}
	m.pools, m.tokens = newPoolMetrics(g.pools), newTokenMetrics()
	m.current = append(m.current, m.pools, m.tokens)
	for _, r := range g.cfg.allRoutes() {
		m.exportZeros(&r)
		m.hold.WithLabelValues(r.Group) // so that rate() sees the first failover
	}
	return m
}

// exportZeros creates the counters of a route's fallback. An alert on increase() would miss the first
// outage if they appeared only then.
func (m *metrics) exportZeros(r *Route) {
	if r.Fallback == nil {
		return
	}
	for _, name := range r.Fallback.Targets {
		if name == r.Fallback.URL() {
			name = fallbackURL
		}
		m.fallbacks.WithLabelValues(r.Group, name, "served")
		m.fallbacks.WithLabelValues(r.Group, name, "failed")
	}
}

// Collectors are the figures of the gate, to be registered once.
func (g *Gate) Collectors() []prometheus.Collector {
	m := g.metrics
	return slices.Concat([]prometheus.Collector{m.requests, m.duration, m.firstByte, m.hold, m.retries, m.broken, m.resumes, m.fallbacks, m.balanced, m.rejections, m.unprotected}, m.current, g.warmer.Collectors())
}

// label is the group for the metrics. Clients cannot make new ones up.
func (x *exchange) label() string {
	if x.named && x.node == "" {
		return ""
	}
	return x.Group
}

// httpStatusOf maps gRPC status codes to HTTP, as google/rpc/code.proto does.
var httpStatusOf = [...]int{200, 499, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401}

// outcome is the status for metrics, traces and the access log. gRPC reports failures under status 200.
func (x *exchange) outcome(code int, h http.Header) int {
	text := grpcStatus(h)
	if code != http.StatusOK || text == "" {
		return code
	}
	switch status, err := strconv.ParseUint(text, 10, 32); {
	case err != nil || status >= uint64(len(httpStatusOf)):
		return http.StatusInternalServerError
	case x.status == 0 && codes.Code(status) == codes.Aborted: // from the gate: the server was lost
		return http.StatusBadGateway
	default:
		return httpStatusOf[status]
	}
}

func (m *metrics) count(x *exchange, code int, firstByte time.Time, broken bool) {
	if m.tokens.count(x); x.peer {
		return
	}
	group := x.label()
	m.requests.WithLabelValues(group, strconv.Itoa(code)).Inc()
	m.duration.WithLabelValues(group).Observe(time.Since(x.began).Seconds())
	if !firstByte.IsZero() && code < http.StatusBadRequest {
		m.firstByte.WithLabelValues(group).Observe(firstByte.Sub(x.began).Seconds())
	}
	if x.held > 0 {
		m.hold.WithLabelValues(group).Observe(x.held.Seconds())
	}
	if x.queued > 0 {
		m.pools.wait.WithLabelValues(group).Observe(x.queued.Seconds())
	}
	if x.retries > 0 {
		m.retries.WithLabelValues(group).Add(float64(x.retries))
	}
	if x.unprotected != nil {
		m.unprotected.WithLabelValues(group, x.unprotected.Cause).Inc()
	}
	if broken {
		m.broken.WithLabelValues(group).Inc()
		if x.refused != "" {
			m.resumes.WithLabelValues(group, resumeRefused).Inc()
		}
	}
}

// logAccess writes one line. The query is left out: it may hold secrets.
func logAccess(log *slog.Logger, x *exchange, r *http.Request, code int, bytes int64, broken bool) {
	if id := x.spans.id(); id != "" {
		log = log.With("trace_id", id)
	}
	if o := x.unprotected; o != nil {
		log = log.With("unprotected", o.Cause, "unprotected_detail", o.Detail)
	}
	if x.buffered != nil {
		log = log.With("text_buffered", x.buffered.Detail)
	}
	if x.restarted {
		log = log.With("reasoning_restarted", true)
	}
	if x.keyName != "" {
		log = log.With("key_name", x.keyName)
	}
	if t := x.tokens; t.Input+t.Output > 0 {
		log = log.With("model", x.ModelName, "input_tokens", t.Input, "output_tokens", t.Output)
	}
	log.Info("request", "group", x.Group, "method", r.Method, "host", r.Host, "path", r.URL.Path, "protocol", r.Proto, "client", r.RemoteAddr,
		"code", code, "bytes", bytes, "broken", broken, "duration", time.Since(x.began), "held", x.held, "retries", x.retries, "answered_by", x.node, "from_gate", x.peer)
}
