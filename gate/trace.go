// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"net/http"
	"strconv"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
)

// spans are what a request adds to the trace of its client: one for its time at this gate and, below
// that, one for each attempt and each wait for a primary. nil: nobody wants them, and the headers that the client has
// sent for its trace go on as they came. It is for the goroutine of the request.
type spans struct {
	tracer trace.Tracer
	// ctx has the span of the request.
	ctx     context.Context
	request trace.Span
	// attempt is the span of the one that is under way; nil: none is.
	attempt trace.Span
}

// The attributes that no convention of OpenTelemetry names.
const (
	attrGroup = "hastate.group"
	// attrNode is where an attempt goes, and whose instance has answered a request.
	attrNode  = "hastate.node"
	attrEpoch = "hastate.epoch"
	// attrOutcome is one of the texts of headerOutcome, or answered.
	attrOutcome = "hastate.outcome"
	attrReason  = "hastate.reason"
	// attrHeld is how long a request has waited for a primary, in seconds.
	attrHeld    = "hastate.held"
	attrRetries = "hastate.retries"
)

// answered is an outcome: the instance has begun its answer.
const answered = "answered"

// beginSpans makes the span of a request, as a part of the trace that it comes with.
func beginSpans(tracer trace.Tracer, r *http.Request, x *exchange) *spans {
	if tracer == nil {
		return nil
	}
	s := &spans{tracer: tracer}
	client := propagation.TraceContext{}.Extract(r.Context(), propagation.HeaderCarrier(r.Header))
	s.ctx, s.request = tracer.Start(client, spanName(r.Method), trace.WithSpanKind(trace.SpanKindServer))
	if s.request.IsRecording() {
		// The query is left out: it may hold secrets.
		s.request.SetAttributes(
			attribute.String("http.request.method", r.Method), attribute.String("url.path", r.URL.Path), attribute.String("server.address", r.Host),
			attribute.String("client.address", hostOf(r.RemoteAddr)), attribute.String(attrGroup, x.Group),
		)
	}
	return s
}

// spanName is the method. Clients cannot make new names up.
func spanName(method string) string {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete, http.MethodOptions, http.MethodTrace:
		return method
	}
	return "HTTP"
}

// try makes the span of an attempt, and tells whoever gets the request of it.
func (s *spans) try(node string, epoch uint64, req *http.Request) {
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

// answered notes that the answer to the attempt has begun.
func (s *spans) answered(res *http.Response) {
	if s == nil || !s.attempt.IsRecording() {
		return
	}
	s.attempt.AddEvent("the answer begins")
	s.attempt.SetAttributes(attribute.String(attrOutcome, answered), attribute.Int("http.response.status_code", res.StatusCode))
	if epoch := res.Header.Get(headerEpoch); epoch != "" {
		s.request.SetAttributes(attribute.String(attrEpoch, epoch))
	}
}

// failed notes why the attempt had no answer.
func (s *spans) failed(f *failure) {
	if s == nil || s.attempt == nil {
		return
	}
	s.attempt.SetAttributes(attribute.String(attrOutcome, outcomeOf(f)))
	s.attempt.SetStatus(codes.Error, f.reason)
}

// tried is the end of an attempt, with its answer.
func (s *spans) tried() {
	if s != nil && s.attempt != nil {
		s.attempt.End()
		s.attempt = nil
	}
}

// hold makes the span of a wait for a primary. The caller ends it.
func (s *spans) hold(why *failure) trace.Span {
	if s == nil {
		return trace.SpanFromContext(context.Background()) // it does nothing
	}
	_, span := s.tracer.Start(s.ctx, "wait for a primary")
	span.SetAttributes(attribute.String(attrReason, why.reason))
	return span
}

// end is the end of the request.
func (s *spans) end(x *exchange, code int, broken bool) {
	if s == nil {
		return
	}
	defer s.request.End()
	if !s.request.IsRecording() {
		return
	}
	s.request.SetAttributes(attribute.Int("http.response.status_code", code), attribute.Float64(attrHeld, x.held.Seconds()), attribute.Int(attrRetries, x.retries))
	if x.node != "" {
		s.request.SetAttributes(attribute.String(attrNode, x.node))
	}
	switch {
	case broken:
		s.request.SetStatus(codes.Error, "response aborted")
	case code >= http.StatusInternalServerError:
		s.request.SetStatus(codes.Error, "")
	}
}

// id is the trace that the request belongs to, empty if there is none.
func (s *spans) id() string {
	if s == nil || !s.request.SpanContext().IsSampled() {
		return ""
	}
	return s.request.SpanContext().TraceID().String()
}
