// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"bytes"
	"cmp"
	"net/http"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/gate/internal/buffer"
	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/exchange"
	"github.com/hastate/hastate/gate/internal/protocol"
	"github.com/hastate/hastate/gate/internal/stream"
	"github.com/hastate/hastate/gate/internal/usage"
)

// Tokens are counted at the first member that a request reaches, which knows the key's name. For an
// application gate's request, that is the gate of the server that finishes the response.

// maxModelLabels bounds the series, because some servers accept any model name.
const maxModelLabels = 64

// askForUsage changes a request whose stream would otherwise have no token counts.
func (s *checker) askForUsage() *protocol.Failure {
	x := s.x
	if !x.Info.Streams ||
		x.Info.Dialect != dialect.Chat && x.Info.Dialect != dialect.Completions ||
		!s.shared.Cluster.Kind(x.Group).UsageOnRequest {
		return nil
	}
	data, _ := x.Body.Whole(x.Length) // Streams is set only for a whole body
	if data = s.fields.WithUsage(data); data != nil && int64(len(data)) <= s.cfg.Limits.KeptBody {
		x.replaceBody(buffer.Whole(data, &s.shared.Kept))
		x.hideUsage = true
		s.r.Header.Del("Accept-Encoding") // the response is rewritten
	}
	return nil
}

func (x *request) countsTokens() bool {
	return !x.Trusted() && !x.Info.SkipsEngine && (x.Info.RunsModel || x.Info.ModelSpecific)
}

// readUsage makes a response that is not streamed fill x.tokens.
func (x *request) readUsage(res *http.Response) {
	if x.countsTokens() &&
		res.StatusCode == http.StatusOK &&
		res.Header.Get("Content-Encoding") == "" &&
		exchange.IsJSON(res) {
		res.Body = x.tokens.Document(res.Body)
	}
}

// usageStep returns the step that fills x.tokens. After a failover it sees the joined stream. It
// drops a usage chunk that only the gate has asked for, whose empty choices would break some
// clients. It must be the last step, because it may join two events.
func (g *Gate) usageStep(x *request, res *http.Response) stream.Step {
	// finish is a chunk with a finish_reason. It waits for the next event, because vLLM has moved
	// its system_fingerprint to the usage chunk.
	var finish []byte
	var forced func() bool
	if x.hideUsage {
		forced = g.client.ProbeUsage(x.reply.request.Context(), x.Exchange, res.Request)
	}
	return func(e *stream.Event) error {
		isUsage := x.tokens.Event(e.Data())
		held := finish
		if !x.hideUsage || e.Sent > 0 {
			return nil
		}
		finish = nil
		if isUsage && !forced() {
			held = usage.CopyFingerprint(held, e.Data())
			*e = stream.Event{}
		} else if usage.AwaitsFingerprint(e.Data()) {
			finish = bytes.Clone(e.Raw)
			*e = stream.Event{}
		}
		if held != nil {
			e.Raw = append(held, e.Raw...)
		}
		return nil
	}
}

// correctAppTokens makes the attempts of an application gate count as one response.
func (x *request) correctAppTokens(broken bool) {
	if x.Role != exchange.App || !x.Info.Generates {
		return
	}
	prefilled, err := strconv.ParseInt(x.From.Prefilled, 10, 64)
	if isProbe := err != nil && x.tokens.Output <= 1; isProbe || broken || x.tokens.Output == 0 {
		x.tokens = usage.Counts{}
		return
	}
	prefilled = min(max(prefilled, 0), x.tokens.Input)
	x.tokens = usage.Counts{Input: x.tokens.Input - prefilled, Output: x.tokens.Output + prefilled}
}

type tokenMetrics struct {
	*prometheus.CounterVec
	mu     sync.Mutex
	models map[string]bool
}

func newTokenMetrics() *tokenMetrics {
	return &tokenMetrics{models: map[string]bool{}, CounterVec: prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "hastate_gate_tokens_total",
		Help: "Tokens that model servers reported, by the name of the client's key and by type: " +
			"input (including cached tokens) or output. Sum it over all nodes.",
	}, []string{"group", "model", "key", "type"})}
}

func (m *tokenMetrics) count(x *request) {
	if x.tokens == (usage.Counts{}) {
		return
	}
	model := m.label(cmp.Or(x.Info.ModelName, x.Group))
	key := strings.ToValidUTF8(x.KeyName, "?")
	m.WithLabelValues(x.Group, model, key, "input").Add(float64(x.tokens.Input))
	m.WithLabelValues(x.Group, model, key, "output").Add(float64(x.tokens.Output))
}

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
