// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// mentions reports whether the server's error message contains one of the lowercase phrases.
func (a *answer) mentions(phrases ...string) bool {
	said := strings.ToLower(a.said())
	return slices.ContainsFunc(phrases, func(p string) bool { return strings.Contains(said, p) })
}

// scaling reports whether the server rejects requests while it changes its number of workers.
func (a *answer) scaling() bool {
	return a.status == http.StatusServiceUnavailable && a.mentions("scaling")
}

// overloaded reports whether the server shed the request to protect itself.
func (a *answer) overloaded() bool {
	return a.status == http.StatusTooManyRequests || a.scaling() ||
		a.status == http.StatusServiceUnavailable && a.mentions("queue", "overload", "busy", "no slot")
}

// encoderOnly reports whether llama.cpp was asked for text from a model that only encodes. It
// responds with 500 although nothing is broken.
func (a *answer) encoderOnly() bool {
	return a.status == http.StatusInternalServerError && a.mentions("logits computation")
}

// unfit reports whether the server rejected the form of a request, which says nothing about its
// health. Not every 4xx means that: TGI reports a failed generation as 424.
func (a *answer) unfit() bool {
	switch a.status {
	case http.StatusBadRequest, http.StatusRequestEntityTooLarge, http.StatusUnsupportedMediaType,
		http.StatusUnprocessableEntity:
		return true
	case http.StatusForbidden:
		return a.mentions("restricted") // Triton wants a header of the operator's choice, not an API key
	}
	return a.missing() || a.encoderOnly()
}

// takeStatusFromBody corrects a success that is an error, as vLLM 0.13 sends for a route that its model
// lacks. Such a response has not needed the engine.
func (a *answer) takeStatusFromBody() {
	var body struct{ Error struct{ Code int } }
	if a.ok() && json.Unmarshal(a.body, &body) == nil && body.Error.Code >= http.StatusBadRequest {
		a.status = body.Error.Code
	}
}

// canaryResult classifies the response to a canary, or passes on the error of the request.
func canaryResult(a *answer, err error) error {
	switch {
	case err != nil:
		return err
	case a.ok():
		return nil
	case a.overloaded():
		return fmt.Errorf("%w: %s", ErrBusy, a)
	case a.unfit():
		return fmt.Errorf("%w: the model rejects the canary: %s", ErrUnsupported, a)
	case a.status == http.StatusGatewayTimeout, a.status == http.StatusRequestTimeout:
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, a.err())
	}
	return a.err()
}

// canaryRoute is a route of the OpenAI API with the smallest request that it accepts.
type canaryRoute struct {
	path      string
	generates bool
	body      map[string]any
}

// canaryRoutes returns the routes in the order in which they are tried.
func canaryRoutes() []canaryRoute {
	return []canaryRoute{
		{"/v1/completions", true, map[string]any{"prompt": "a", "max_tokens": 1, "temperature": 0}},
		{
			"/v1/chat/completions",
			true,
			map[string]any{
				"messages":    []any{map[string]any{"role": "user", "content": "a"}},
				"max_tokens":  1,
				"temperature": 0,
			},
		},
		{"/v1/embeddings", false, map[string]any{"input": "a"}},
		{"/v1/rerank", false, map[string]any{"query": "a", "documents": []string{"a"}}},
	}
}

// workingRoute is the index of the route on which a model last passed a canary.
type workingRoute struct {
	model string
	index int
}

// complete sends a canary to a model. An empty name is the first model that the server lists.
func (c *client) complete(ctx context.Context, model string) error {
	ctx, cancel := c.bound(ctx)
	defer cancel()
	if model == "" {
		limited, stop := half(ctx)
		defer stop()
		// If the list is unavailable, the request names no model. A server with one model accepts
		// that.
		if cards, err := c.list(limited); err == nil {
			if len(cards) == 0 {
				return fmt.Errorf("%w: the server has no model: load one, or name one with --instance-model",
					hastate.ErrPrecondition)
			}
			model = cards[0].ID
		}
	}
	return c.tryRoutes(ctx, model)
}

// tryRoutes sends the canary on the route that worked last, then on the others until one fits the
// model.
func (c *client) tryRoutes(ctx context.Context, model string) error {
	routes := canaryRoutes()
	first := 0
	if last := c.route.Load(); last != nil && last.model == model {
		first = last.index
	}
	var refusal *answer
	for n := range routes {
		index := (first + n) % len(routes)
		route := routes[index]
		if route.generates && refusal != nil && refusal.encoderOnly() {
			continue
		}
		if model != "" {
			route.body["model"] = model
		}
		a, err := c.post(ctx, route.path, route.body)
		if err == nil {
			a.takeStatusFromBody()
		}
		if err = canaryResult(a, err); !errors.Is(err, ErrUnsupported) {
			if err == nil {
				c.route.Store(&workingRoute{model, index})
			}
			return err
		}
		if refusal == nil || refusal.missing() {
			refusal = a // the most informative one
		}
	}
	cards, err := c.list(ctx)
	if err == nil && !slices.ContainsFunc(cards, func(m card) bool { return m.ID == model }) {
		if model != c.cfg.Model || model == "" || len(cards) == 0 {
			return refusal.err() // the server has lost its model
		}
		return fmt.Errorf("%w: %s", ErrUnsupported, wrongModel(model, cards, func(m card) string { return m.ID }))
	}
	return fmt.Errorf("%w: the model accepts no completion, embedding or rerank request: %s", ErrUnsupported, refusal)
}

// wrongModel describes a configured model that is not among a server's models. It returns "" if
// there is no such mismatch. A restart would not fix one, so it must not count as a failure.
func wrongModel[M any](configured string, models []M, name func(M) string) string {
	var names []string
	for _, m := range models {
		names = append(names, name(m))
	}
	if configured == "" || len(names) == 0 || slices.Contains(names, configured) {
		return ""
	}
	slices.Sort(names)
	return fmt.Sprintf("--instance-model is %q, but the server has %s",
		configured, short(strings.Join(slices.Compact(names), ", ")))
}

// noting adds a note, unless it is empty, to the reason of a server that has not loaded its model.
func (l Probe) noting(note string) Probe {
	if note != "" && l.State == pb.InstanceState_INSTANCE_STATE_LIVE {
		l.Reason += "; " + note
	}
	return l
}
