// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"bytes"
	"cmp"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/gate/buffer"
	"github.com/hastate/hastate/internal/gate/dialect"
	"github.com/hastate/hastate/internal/gate/exchange"
	"github.com/hastate/hastate/internal/gate/stream"
)

// Tokens are counted at the first member that a request reaches, which knows the key's name. For an
// application gate's request, that is the gate of the server that finishes the response.

// maxModelLabels bounds the series, because some servers accept any model name.
const maxModelLabels = 64

// askForUsage makes a streamed request ask for token counts, if its server reports them only on
// request. usageStep then hides them from the client, which has not asked.
func (c *content) askForUsage() {
	call := c.call
	isCompletion := call.Info.Dialect == dialect.Chat || call.Info.Dialect == dialect.Completions
	if call.Trusted() || !call.Info.Streams || !isCompletion || !c.shared.Cluster.Kind(call.Group).UsageOnRequest {
		return
	}

	body, _ := call.Body.Whole(call.Length) // Streams is set only for a whole body
	changed := c.fields.WithUsage(body)
	if changed == nil || int64(len(changed)) > c.cfg.Limits.KeptBody {
		return // there is nothing to change, or the result would be too long to keep
	}
	isChat := call.Info.Dialect == dialect.Chat
	if call.head.app != nil && bytes.Equal(body, dialect.UsageProbeRequest(call.Info.ModelName, isChat)) {
		return // that gate wants to see what the server does without the option
	}
	call.replaceBody(buffer.Whole(changed, &c.shared.Kept))
	call.rewriting.hideUsage = true
	c.r.Header.Del("Accept-Encoding") // the response is rewritten
}

// countsTokens reports whether this gate counts the tokens of the request's response.
func (call *request) countsTokens() bool {
	usesModel := call.Info.RunsModel || call.Info.ModelSpecific
	return usesModel && !call.Info.SkipsEngine && !call.Trusted()
}

// readUsage makes a response that is not streamed fill call.tokens as it is read.
func (call *request) readUsage(res *http.Response) {
	if call.countsTokens() && isPlainDocument(res) {
		res.Body = call.tokens.Document(res.Body)
	}
}

// usageStep returns the step that fills call.tokens. After a failover it sees the joined stream. It
// drops a usage chunk that only the gate has asked for, whose empty choices would break some
// clients. It must be the last step, because it may join two events.
func (g *Gate) usageStep(call *request, res *http.Response) stream.Step {
	// heldFinish is a chunk with a finish_reason that waits for the next event. When asked for the
	// usage, vLLM moves system_fingerprint from that chunk to the usage chunk, so the gate has to
	// copy it back.
	var heldFinish []byte
	// sentUnasked reports whether the server would send the usage chunk in any case.
	var sentUnasked func() bool
	isVLLM := call.rewriting.hideUsage && g.shared.Cluster.Kind(call.Group).Name == "vllm"
	if call.rewriting.hideUsage {
		sentUnasked = g.client.ProbeUsage(call.Exchange, res.Request)
	}

	return func(event *stream.Event) error {
		// A vLLM that forces the usage has it in every chunk, which shows that without the probe.
		countsInEveryChunk := isVLLM && call.tokens.Input > 0
		isUsage := call.tokens.Event(event.Data())
		if !call.rewriting.hideUsage || event.Sent > 0 { // an event that the client has a part of must stay
			return nil
		}

		// Drop the usage chunk, or hold back the chunk before it.
		previous := heldFinish
		heldFinish = nil
		switch {
		case isUsage && !countsInEveryChunk && !sentUnasked():
			previous = dialect.CopyFingerprint(previous, event.Data())
			*event = stream.Event{}
		case dialect.AwaitsFingerprint(event.Data()):
			heldFinish = bytes.Clone(event.Raw)
			*event = stream.Event{}
		}

		// Send the chunk that was held back in front of this event.
		if previous != nil {
			event.Raw = append(previous, event.Raw...)
		}
		return nil
	}
}

// correctAppTokens makes the attempts of an application gate count as one response. broken is set
// if this attempt's response was cut.
func (call *request) correctAppTokens(broken bool) {
	if call.Role != exchange.App || !call.Info.Generates {
		return
	}

	// Only the attempt that finishes a response counts. The application gate's own probes have no
	// HeaderPrefilled, and generate at most one token.
	prefilled, err := strconv.ParseInt(call.From.Prefilled, 10, 64)
	hasPrefilledHeader := err == nil
	isProbe := !hasPrefilledHeader && call.tokens.Output <= 1
	if isProbe || broken || call.tokens.Output == 0 {
		call.tokens = dialect.UsageCounts{}
		return
	}

	// What earlier servers have generated was input for this one, and is output for the client.
	prefilled = min(max(prefilled, 0), call.tokens.Input)
	call.tokens = dialect.UsageCounts{Input: call.tokens.Input - prefilled, Output: call.tokens.Output + prefilled}
}

// tokenMetrics counts tokens by group, model, key and type.
type tokenMetrics struct {
	*prometheus.CounterVec
	// mu guards models.
	mu sync.Mutex
	// models are the names that have a label of their own.
	models map[string]bool
}

func newTokenMetrics() *tokenMetrics {
	opts := prometheus.CounterOpts{
		Name: "hastate_gate_tokens_total",
		Help: "Tokens that model servers reported, by the name of the client's key and by type: " +
			"input (including cached tokens) or output. Sum it over all nodes.",
	}
	return &tokenMetrics{
		CounterVec: prometheus.NewCounterVec(opts, []string{"group", "model", "key", "type"}),
		models:     map[string]bool{},
	}
}

// count adds a request's tokens. The group stands for the model of a request that names none.
func (m *tokenMetrics) count(call *request) {
	if call.tokens == (dialect.UsageCounts{}) {
		return
	}
	model := m.label(cmp.Or(call.Info.ModelName, call.Group))
	key := strings.ToValidUTF8(call.KeyName, "?")
	m.WithLabelValues(call.Group, model, key, "input").Add(float64(call.tokens.Input))
	m.WithLabelValues(call.Group, model, key, "output").Add(float64(call.tokens.Output))
}

// label returns the label for a model. After maxModelLabels different names, new ones get "other".
func (m *tokenMetrics) label(model string) string {
	model = strings.ToValidUTF8(shorten(model), "?")
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.models[model] && len(m.models) >= maxModelLabels {
		return "other"
	}
	m.models[model] = true
	return model
}
