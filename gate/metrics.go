// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/gate/internal/clientside"
	"github.com/hastate/hastate/gate/internal/exchange"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// metrics count requests at their client's gate.
type metrics struct {
	requests    *prometheus.CounterVec
	retries     *prometheus.CounterVec
	broken      *prometheus.CounterVec
	unprotected *prometheus.CounterVec
	duration    *prometheus.HistogramVec
	firstByte   *prometheus.HistogramVec
	tokens      *tokenMetrics
	all         []prometheus.Collector
}

func newMetrics(g *Gate) *metrics {
	gauge := func(name, help string, read func() int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Name: name,
			Help: help,
		}, func() float64 { return float64(read()) })
	}
	counter := func(name, help string, labels ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(
			prometheus.CounterOpts{Name: name, Help: help},
			append([]string{"group"}, labels...),
		)
	}
	histogram := func(name, help string, buckets ...float64) *prometheus.HistogramVec {
		return prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name:    name,
			Help:    help,
			Buckets: buckets,
		}, []string{"group"})
	}
	m := &metrics{
		requests: counter(
			"hastate_gate_requests_total",
			"Completed client requests, by status code (499: the client disconnected; "+
				"a gRPC status counts as its HTTP equivalent).",
			"code",
		),
		retries: counter("hastate_gate_retries_total", "Request retries (attempts after the first)."),
		broken: counter("hastate_gate_broken_total",
			"Responses aborted while the client was waiting for the rest."),
		unprotected: counter(
			"hastate_gate_unprotected_total",
			"Inference requests on routes with resume that at some point would not have survived the loss of their "+
				"server, by reason.",
			"reason",
		),
		duration: histogram(
			"hastate_gate_request_seconds",
			"Time from a request's headers to the end of its response.",
			.001,
			.005,
			.025,
			.1,
			.25,
			.5,
			1,
			2.5,
			5,
			10,
			30,
			60,
			300,
		),
		firstByte: histogram("hastate_gate_first_byte_seconds",
			"Time from a request's headers to the first body byte of a successful response, including time held. "+
				"Recorded when the response ends.",
			.005, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 30, 60),
		tokens: newTokenMetrics(),
	}
	g.shared.Rejections = counter("hastate_gate_rejections_total",
		"Requests refused by a client limit (rate, concurrent, body or held), by a full queue (queue), "+
			"on a protected route (path), for their API key (key), "+
			"for an unknown model (model) or because they crash servers (crash).",
		"reason")
	m.all = []prometheus.Collector{
		m.requests,
		m.retries,
		m.broken,
		m.unprotected,
		m.duration,
		m.firstByte,
		m.tokens,
		g.shared.Rejections,
		gauge("hastate_gate_clients", "Clients tracked for per-client limits.", g.admission.countClients),
		gauge(
			"hastate_gate_requests",
			"Requests in progress, including those forwarded by other gates.",
			g.requests.Load,
		),
		gauge(
			"hastate_gate_kept_bytes",
			"Bytes of buffered requests and output that count against gate.limits.kept_bytes.",
			g.shared.Kept.Load,
		),
	}
	return m
}

func (m *metrics) count(x *request, o exchange.Outcome) {
	m.tokens.count(x)
	if x.FromGate() {
		return
	}
	group := x.Label()
	r := &x.Result
	m.requests.WithLabelValues(group, strconv.Itoa(o.Code)).Inc()
	m.duration.WithLabelValues(group).Observe(time.Since(x.Began).Seconds())
	if first := x.reply.firstByte; !first.IsZero() && o.Code < http.StatusBadRequest {
		m.firstByte.WithLabelValues(group).Observe(first.Sub(x.Began).Seconds())
	}
	if r.Retries > 0 {
		m.retries.WithLabelValues(group).Add(float64(r.Retries))
	}
	if r.Unprotected != nil {
		m.unprotected.WithLabelValues(group, r.Unprotected.Cause).Inc()
	}
	if o.Broken() {
		m.broken.WithLabelValues(group).Inc()
	}
}

// countsTraffic reports whether a request belongs in this gate's request counts.
func (g *Gate) countsTraffic(x *request) bool {
	return g.cfg.Traffic != nil && x.Role == exchange.Client && !x.Info.HealthCheck
}

// countTraffic records a client request by what the client got.
func (g *Gate) countTraffic(x *request, o exchange.Outcome) {
	code := o.Code
	firstByte := x.reply.firstByte
	if !g.countsTraffic(x) || x.Slow.Load() || x.Result.RefusedByMember {
		return
	}
	var outcome pb.RequestCounts
	var firstToken time.Duration
	switch responded := x.Result.Status != 0; {
	case !responded && code == codeGone && x.Result.Retries == 0 && !clientside.PrimaryLost(x.Exchange):
		return
	case !responded && code >= codeGone, responded && o.Broken():
		outcome.Failed = 1
	case !responded:
		return
	case code >= http.StatusInternalServerError:
		outcome.ServerErrors = 1
	default:
		outcome.Served = 1
		if x.Result.Retries > 0 || x.Result.Fallback != "" {
			outcome.Saved = 1
		}
		if x.Info.RunsModel && code < http.StatusBadRequest && !firstByte.IsZero() {
			firstToken = max(1, firstByte.Sub(x.Began))
		}
	}
	g.cfg.Traffic.Count(x.Group, &outcome, firstToken)
}

// logAccess writes one line. The query is left out, because it may hold secrets.
func logAccess(x *request, r *http.Request, o exchange.Outcome) {
	log := x.Log(o)
	result := &x.Result
	if id := x.Spans.TraceID(); id != "" {
		log = log.With("trace_id", id)
	}
	if why := result.Unprotected; why != nil {
		log = log.With("unprotected", why.Cause, "unprotected_detail", why.Detail)
	}
	if result.Buffered != nil {
		log = log.With("text_buffered", result.Buffered.Detail)
	}
	if result.Restarted {
		log = log.With("reasoning_restarted", true)
	}
	if x.KeyName != "" {
		log = log.With("key_name", x.KeyName)
	}
	if t := x.tokens; t.Input+t.Output > 0 {
		log = log.With("model", x.Info.ModelName, "input_tokens", t.Input, "output_tokens", t.Output)
	}
	log.Info("request",
		"group", x.Group,
		"method", r.Method,
		"host", r.Host,
		"path", r.URL.Path,
		"protocol", r.Proto,
		"client", r.RemoteAddr,
		"code", o.Code,
		"bytes", x.reply.bytes,
		"broken", o.Broken(),
		"duration", time.Since(x.Began),
		"held", result.Held,
		"retries", result.Retries,
		"answered_by", result.Node,
		"from_gate", x.FromGate())
}
