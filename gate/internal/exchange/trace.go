// SPDX-License-Identifier: Apache-2.0

package exchange

import (
	"context"
	"net/http"
	"strconv"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/routing"
)

// Spans are what a request adds to its client's trace: one span for its time at this gate, and
// below that one for each attempt and each wait. If it is nil, the client's trace headers pass
// unchanged. Only the request's goroutine uses it.
type Spans struct {
	tracer trace.Tracer
	// ctx has the span of the request.
	ctx context.Context
	// attempt is nil between attempts.
	request, attempt trace.Span
}

// The attributes that no convention of OpenTelemetry names.
const (
	attrGroup, attrNode, attrEpoch = "hastate.group", "hastate.node", "hastate.epoch"
	// attrOutcome is a value of protocol.HeaderOutcome, or "answered".
	attrOutcome, attrReason = "hastate.outcome", "hastate.reason"
	// attrHeld is in seconds.
	attrHeld, attrRetries = "hastate.held", "hastate.retries"
)

// BeginSpans starts the span of a request. It returns nil if tracer is nil.
func BeginSpans(tracer trace.Tracer, r *http.Request, group string) *Spans {
	if tracer == nil {
		return nil
	}
	s := &Spans{tracer: tracer}
	client := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
	s.ctx, s.request = tracer.Start(client, spanName(r.Method), trace.WithSpanKind(trace.SpanKindServer))
	if s.request.IsRecording() { // the query is left out, because it may hold secrets
		s.request.SetAttributes(
			attribute.String("http.request.method", r.Method), attribute.String("url.path", r.URL.Path),
			attribute.String("server.address", r.Host),
			attribute.String("client.address", routing.HostOf(r.RemoteAddr)), attribute.String(attrGroup, group),
		)
	}
	return s
}

// spanName is the method. Clients cannot make up new names.
func spanName(method string) string {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete,
		http.MethodOptions, http.MethodTrace:
		return method
	}
	return "HTTP"
}

// BeginAttempt starts the span of an attempt, and adds it to the request's headers.
func (s *Spans) BeginAttempt(node string, epoch uint64, req *http.Request) {
	if s == nil {
		return
	}
	var ctx context.Context
	ctx, s.attempt = s.tracer.Start(s.ctx, spanName(req.Method), trace.WithSpanKind(trace.SpanKindClient))
	if s.attempt.IsRecording() {
		s.attempt.SetAttributes(attribute.String(attrNode, node))
		if epoch != 0 {
			s.attempt.SetAttributes(attribute.String(attrEpoch, strconv.FormatUint(epoch, 10)))
		}
	}
	req.Header.Del("Tracestate") // it belongs to the parent that is replaced
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(req.Header))
}

func (s *Spans) answered(res *http.Response, epoch uint64) {
	if s == nil || !s.attempt.IsRecording() {
		return
	}
	s.attempt.AddEvent("the answer begins")
	s.attempt.SetAttributes(attribute.String(attrOutcome, "answered"),
		attribute.Int("http.response.status_code", res.StatusCode))
	if epoch != 0 {
		s.request.SetAttributes(attribute.String(attrEpoch, strconv.FormatUint(epoch, 10)))
	}
}

func (s *Spans) failed(f *protocol.Failure) {
	if s != nil && s.attempt != nil {
		s.attempt.SetAttributes(attribute.String(attrOutcome, f.Outcome()))
		s.attempt.SetStatus(codes.Error, f.Reason)
	}
}

// EndAttempt ends the span of the current attempt, if there is one.
func (s *Spans) EndAttempt() {
	if s != nil && s.attempt != nil {
		s.attempt.End()
		s.attempt = nil
	}
}

// Hold starts the span of a wait for a primary. The caller ends it.
func (s *Spans) Hold(why *protocol.Failure) trace.Span {
	if s == nil {
		return trace.SpanFromContext(context.Background()) // it does nothing
	}
	_, span := s.tracer.Start(s.ctx, "wait for a primary")
	span.SetAttributes(attribute.String(attrReason, why.Reason))
	return span
}

// End ends the span of the request.
func (s *Spans) End(r *Result, o Outcome) {
	if s == nil {
		return
	}
	defer s.request.End()
	s.request.SetAttributes(
		attribute.Int("http.response.status_code", o.Code),
		attribute.Float64(attrHeld, r.Held.Seconds()),
		attribute.Int(attrRetries, r.Retries),
	)
	if r.Node != "" {
		s.request.SetAttributes(attribute.String(attrNode, r.Node))
	}
	if o.Broken() {
		s.request.SetStatus(codes.Error, "response aborted")
	} else if o.Code >= http.StatusInternalServerError {
		s.request.SetStatus(codes.Error, "")
	}
}

// TraceID returns "" unless the request is sampled.
func (s *Spans) TraceID() string {
	if s == nil || !s.request.SpanContext().IsSampled() {
		return ""
	}
	return s.request.SpanContext().TraceID().String()
}
