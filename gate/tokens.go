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

	"github.com/hastate/hastate/gate/internal/dialect"
	"github.com/hastate/hastate/gate/internal/usage"
)

// Tokens are counted at the first member that a request reaches, which knows the key's name. For an
// application gate's request, that is the gate of the server that finishes the response.

const (
	// headerPrefilled is on each attempt of an application gate. It is the number of input tokens that
	// an earlier server has generated.
	headerPrefilled = "X-Ha-Prefilled"
	// maxModelLabels bounds the series, because some servers accept any model name.
	maxModelLabels = 64
)

// tokenState is the usage of a response.
type tokenState struct {
	tokens usage.Counts
	// hideUsage is set if only the gate has asked for it.
	hideUsage bool
	// prefilled is headerPrefilled. An application gate's own probes have none.
	prefilled string
}

// askForUsage changes a request whose stream would otherwise have no token counts.
func (s *screening) askForUsage() *failure {
	x := s.x
	if x.trusted() || !x.Streams || x.Dialect != dialect.Chat && x.Dialect != dialect.Completions || !s.cfg.kindOf(x.Group).UsageOnRequest {
		return nil
	}
	data, _ := x.body.whole(x.length) // Streams is set only for a whole body
	if data = s.fields.WithUsage(data); data != nil && int64(len(data)) <= s.cfg.Limits.KeptBody {
		x.replaceBody(wholeBody(data, &s.kept))
		x.hideUsage = true
		s.r.Header.Del("Accept-Encoding") // the response is rewritten
	}
	return nil
}

func (x *exchange) countsTokens() bool {
	return !x.trusted() && !x.SkipsEngine && (x.RunsModel || x.ModelSpecific)
}

// readUsage makes a response that is not streamed fill x.tokens.
func (x *exchange) readUsage(res *http.Response) {
	if x.countsTokens() && res.StatusCode == http.StatusOK && res.Header.Get("Content-Encoding") == "" && isJSON(res) {
		res.Body = x.tokens.Document(res.Body)
	}
}

// usageStep returns the step that fills x.tokens. After a failover it sees the joined stream. It drops a
// usage chunk that only the gate has asked for, whose empty choices would break some clients. It must be
// the last step, because it may join two events.
func (g *Gate) usageStep(x *exchange, res *http.Response) step {
	// finish is a chunk with a finish_reason. It waits for the next event, because vLLM has moved its
	// system_fingerprint to the usage chunk.
	var finish []byte
	forced := g.probeUsage(x, res.Request)
	return func(e *streamEvent) error {
		isUsage, held := x.tokens.Event(e.data()), finish
		if !x.hideUsage || e.sent > 0 {
			return nil
		}
		finish = nil
		if isUsage && !forced() {
			held, e.raw = usage.CopyFingerprint(held, e.data()), nil
		} else if usage.AwaitsFingerprint(e.data()) {
			finish, e.raw = bytes.Clone(e.raw), nil
		}
		if held != nil {
			e.raw = append(held, e.raw...)
		}
		return nil
	}
}

// describePrefill sets headerPrefilled.
func (x *exchange) describePrefill(h http.Header) {
	prefilled := 0
	if x.stream != nil {
		prefilled = x.stream.stream.Prefilled()
	}
	h.Set(headerPrefilled, strconv.Itoa(prefilled))
}

// correctGuestTokens makes the attempts of an application gate count as one response.
func (x *exchange) correctGuestTokens(broken bool) {
	if x.guest == nil || !x.peer || !x.Generates {
		return
	}
	prefilled, err := strconv.ParseInt(x.prefilled, 10, 64)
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
		Name: "hastate_gate_tokens_total", Help: "Tokens that model servers reported, by the name of the client's key and by type: input (including cached tokens) or output. Sum it over all nodes.",
	}, []string{"group", "model", "key", "type"})}
}

func (m *tokenMetrics) count(x *exchange) {
	if x.tokens == (usage.Counts{}) {
		return
	}
	model, key := m.label(cmp.Or(x.ModelName, x.Group)), strings.ToValidUTF8(x.keyName, "?")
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
