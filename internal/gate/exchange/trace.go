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

	"github.com/hastate/hastate/internal/gate/protocol"
	"github.com/hastate/hastate/internal/gate/routing"
)

// Spans are what a request adds to its client's trace: one span for its time at this gate, and
// below that one for each attempt and each wait. If it is nil, the client's trace headers pass
// unchanged. Only the request's goroutine uses it.
type Spans struct {
	tracer trace.Tracer
	// ctx has the span of the request.
	ctx     context.Context
	request trace.Span
	// attempt is nil between attempts.
	attempt trace.Span
}

// The attributes that no convention of OpenTelemetry names.
const (
	attrGroup = "hastate.group"
	attrNode  = "hastate.node"
	attrEpoch = "hastate.epoch"
	// attrOutcome is a value of protocol.HeaderOutcome, or "answered".
	attrOutcome = "hastate.outcome"
	attrReason  = "hastate.reason"
	// attrHeld is in seconds.
	attrHeld    = "hastate.held"
	attrRetries = "hastate.retries"
)

// BeginSpans starts the span of a request, below the span that its client's headers name. It
// returns nil if tracer is nil.
func BeginSpans(tracer trace.Tracer, req *http.Request, group string) *Spans {
	if tracer == nil {
		return nil
	}
	parent := propagation.TraceContext{}.Extract(req.Context(), propagation.HeaderCarrier(req.Header))
	ctx, span := tracer.Start(parent, spanName(req.Method), trace.WithSpanKind(trace.SpanKindServer))
	if span.IsRecording() {
		// The query is left out, because it may hold secrets.
		span.SetAttributes(
			attribute.String("http.request.method", req.Method),
			attribute.String("url.path", req.URL.Path),
			attribute.String("server.address", req.Host),
			attribute.String("client.address", routing.HostOf(req.RemoteAddr)),
			attribute.String(attrGroup, group),
		)
	}
	return &Spans{tracer: tracer, ctx: ctx, request: span}
}

// spanName returns a standard method as it is, and "HTTP" for any other, so that clients cannot
// make up span names.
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

	// The attempt becomes the parent in the headers, so the client's trace state no longer applies.
	req.Header.Del("Tracestate")
	propagation.TraceContext{}.Inject(ctx, propagation.HeaderCarrier(req.Header))
}

// answered records in the span of the current attempt that its response has begun.
func (s *Spans) answered(res *http.Response, epoch uint64) {
	if s == nil || !s.attempt.IsRecording() {
		return
	}
	s.attempt.AddEvent("the answer begins")
	s.attempt.SetAttributes(
		attribute.String(attrOutcome, "answered"),
		attribute.Int("http.response.status_code", res.StatusCode),
	)
	if epoch != 0 {
		s.request.SetAttributes(attribute.String(attrEpoch, strconv.FormatUint(epoch, 10)))
	}
}

// failed marks the span of the current attempt as failed.
func (s *Spans) failed(failure *protocol.Failure) {
	if s != nil && s.attempt != nil {
		s.attempt.SetAttributes(attribute.String(attrOutcome, failure.Outcome()))
		s.attempt.SetStatus(codes.Error, failure.Reason)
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
		return trace.SpanFromContext(context.Background()) // a span that records nothing
	}
	_, span := s.tracer.Start(s.ctx, "wait for a primary")
	span.SetAttributes(attribute.String(attrReason, why.Reason))
	return span
}

// End records the result in the span of the request, and ends that span.
func (s *Spans) End(result *Result, outcome Outcome) {
	if s == nil {
		return
	}
	defer s.request.End()
	s.request.SetAttributes(
		attribute.Int("http.response.status_code", outcome.Code),
		attribute.Float64(attrHeld, result.Held.Seconds()),
		attribute.Int(attrRetries, result.Retries),
	)
	if result.Node != "" {
		s.request.SetAttributes(attribute.String(attrNode, result.Node))
	}
	if outcome.Broken() {
		s.request.SetStatus(codes.Error, "response aborted")
	} else if outcome.Code >= http.StatusInternalServerError {
		s.request.SetStatus(codes.Error, "")
	}
}

// TraceID returns the ID of the request's trace, or "" if the request is not sampled.
func (s *Spans) TraceID() string {
	if s == nil || !s.request.SpanContext().IsSampled() {
		return ""
	}
	return s.request.SpanContext().TraceID().String()
}
