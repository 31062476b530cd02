// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net/http"

	"github.com/hastate/hastate/internal/engine/kinds"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// openaiPreset is for any server of the OpenAI API that has no preset of its own.
//
// Written against the public description of the API: GET /v1/models, POST /v1/completions,
// /v1/chat/completions and /v1/embeddings. /v1/rerank is a common extension.
//
// Its trap: /v1/models is answered by the process that speaks HTTP, not by the engine. A hung
// engine was kept in rotation for 85 minutes because it was taken for a health check. Here it says
// who serves, and the canary says whether.
var openaiPreset = register(&Preset{
	Name:     "openai",
	About:    "any server of the OpenAI API",
	Versions: "API v1",
	Source:   "the API's public reference",
	Probe:    "GET /v1/models lists models: ready",
	Canary: "one token from POST /v1/completions, /v1/chat/completions, /v1/embeddings or /v1/rerank, " +
		"whichever the model takes",
	Traps: []string{
		"/v1/models is not a health check: it responds while the engine hangs. Only the canary detects a hang.",
		"A canary waits behind other requests: on a saturated server it is slow.",
	},
	signs: []sign{{"/v1/models", func(a *answer) bool {
		_, err := readCards(a)
		return err == nil
	}}},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		return &openai{lacks: "a server of the OpenAI API", client: c}, err
	},
})

type openai struct {
	lacks
	*client
	record
}

func (s *openai) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.settle(s.probe(ctx))
}

func (s *openai) probe(ctx context.Context) Probe {
	a, err := s.get(ctx, "/v1/models")
	if err != nil {
		return lost(err)
	}
	cards, err := readCards(a)
	served := s.served.Load()
	switch {
	case served != nil && (a.status == http.StatusTooManyRequests || a.locked()):
		// It turns this node away, not its clients: a key may have changed. Canaries say the same.
		return seen(pb.InstanceState_INSTANCE_STATE_READY, served.Models, "%s", a)
	case a.scaling():
		return s.scalingProbe(a, s.cfg.Model)
	case a.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s", a)
	case err != nil:
		return s.strange(ctx, "openai", a)
	case len(cards) == 0:
		return seen(pb.InstanceState_INSTANCE_STATE_LIVE, nil, "%s lists no model", a.asked)
	}
	return seen(pb.InstanceState_INSTANCE_STATE_READY, refs(cards), "%s lists %d models; engine health is unknown",
		a.asked, len(cards))
}

func (s *openai) Canary(ctx context.Context) error { return s.complete(ctx, s.cfg.Model) }

// card is a model in the list of an OpenAI server.
type card struct {
	ID      string `json:"id"`
	OwnedBy string `json:"owned_by"`
}

var errNoCards = errors.New("the response is not a list of models")

func readCards(a *answer) ([]card, error) {
	var list struct{ Data *[]card }
	if !a.ok() {
		return nil, a.err()
	}
	if err := a.read(&list); err != nil {
		return nil, err
	}
	if list.Data == nil {
		return nil, fmt.Errorf("%s: %w", a.asked, errNoCards)
	}
	return *list.Data, nil
}

func refs(cards []card) []*pb.ModelRef {
	models := make([]*pb.ModelRef, 0, len(cards))
	for _, c := range cards {
		models = append(models, &pb.ModelRef{Name: c.ID})
	}
	return models
}

// cards asks for the models. The list of a server that another preset is for is an error that says
// so.
func (c *client) cards(ctx context.Context, preset string) ([]card, error) {
	a, err := c.get(ctx, "/v1/models")
	if err != nil {
		return nil, err
	}
	cards, err := readCards(a)
	if err != nil {
		return nil, err
	}
	if len(cards) > 0 {
		if other := kinds.ByOwner(cards[0].OwnedBy); other != "" && other != preset {
			return nil, &wrongPresetError{preset: preset, other: other, evidence: a.asked}
		}
	}
	return cards, nil
}

// wrongPresetError is a server that answers like another preset's.
type wrongPresetError struct{ preset, other, evidence string }

func (e *wrongPresetError) Error() string {
	return fmt.Sprintf("the server responds like preset %s, not %s: change the preset or the address (%s)",
		e.other, e.preset, e.evidence)
}

// list asks for the models.
func (c *client) list(ctx context.Context) ([]card, error) {
	a, err := c.get(ctx, "/v1/models")
	if err != nil {
		return nil, err
	}
	return readCards(a)
}
