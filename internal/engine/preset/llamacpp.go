// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for llama.cpp's llama-server, with one model or as a router of several.
//
// Written against tools/server (README.md, server-context.cpp) of ggml-org/llama.cpp in 2026, and
// tried with b9222.
//
// Its traps:
//   - GET /metrics is answered between two steps of the engine. A server that answers /health and
//     not /metrics is in a step, or hangs: its counters are taken to stand still.
//   - On a slow processor one step of a long prompt takes many seconds: allow a prefill time, or
//     make the steps smaller with --batch-size.
//   - n_decode_total also counts a step that fails, so it grows while every request gets a 500.
//   - An encoder (embedding or reranking model) answers a completion request with 500.
//   - It has no call that ends its work; a request ends when its client goes.
//   - After SIGTERM it refuses connections, and the answers that are under way stand still: they
//     are neither finished nor cut. It ends when their clients have gone, or with a second signal.
//   - It sleeps by itself with --sleep-idle-seconds, and any request wakes it. /health is 200
//     meanwhile. GET /metrics and GET /slots are such requests: a server whose counters are read
//     more often than that never falls asleep.
//   - A router answers /health with 200 whether a model is loaded or not, and loads one that is
//     asked for, unless it has --no-models-autoload. It has counters for each model that is loaded,
//     and none of its own.
//   - A router takes any free port for the process of a model. Another program may be faster: then
//     the load has failed, and the next one may not.
//   - A router may not notice that the process of a model has died, and lists it as loaded.
//     Requests to it fail.
//   - Restoring a slot has been reported to do nothing: do not count on it after a failover.
var _ = register(&Preset{
	Name:     "llamacpp",
	About:    "llama.cpp's llama-server",
	Versions: "2026 builds",
	Source:   "sources of ggml-org/llama.cpp",
	Port:     8080,
	Probe: "GET /health: 503 while loading; GET /models: status of each model of a router; GET /props: " +
		"is_sleeping",
	Progress: "llamacpp:n_decode_total, llamacpp:tokens_predicted_total, " +
		"llamacpp:requests_processing and llamacpp:requests_deferred of GET /metrics",
	Canary: openaiPreset.Canary,
	Load: "a router: POST /models/load and /models/unload; " +
		"otherwise only the model that the server was started with",
	Sleep:          "automatic; a token from POST /v1/completions wakes it",
	sleepsByItself: true,
	Silence:        "only if the server is idle",
	Settings:       []Setting{{"--metrics", "hang detection and idle detection"}},
	Traps: []string{
		"GET /metrics waits for the engine's step: a timeout while /health responds means a long step or a hang.",
		"The server has no API to abort requests. After SIGTERM, responses in progress stall, " +
			"and the server does not exit while their clients are connected.",
		"With --sleep-idle-seconds the server unloads its model when idle, unless --metrics is set: " +
			"scraping keeps it awake.",
		"The server logs a line for every metrics scrape, which hanode leaves out if it starts the server. " +
			"--log-verbosity 2 suppresses them too, but in builds before December 2025 it logs every prompt.",
		"A router is healthy without a model, and loads any requested model: start it with --no-models-autoload.",
	},
	signs: []sign{{"/", func(a *answer) bool { return strings.HasPrefix(a.header.Get("Server"), "llama.cpp") }}},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		return &llamacpp{lacks: "llama-server", client: c}, err
	},
})

type llamacpp struct {
	lacks
	*client
	// steps is what the counter showed last.
	steps atomic.Uint64
	// completed is the last value of Progress.Completed.
	completed atomic.Uint64
	// pages have the counters, as of the last probe: one for each model that is awake. nil: there
	// was no probe.
	pages atomic.Pointer[[]string]
	// worked: the configured model was in a router's memory, and has not been taken out since.
	worked atomic.Bool
	// loads: a router loads a model, mostly as a request has asked for it, which waits and is on no
	// counter.
	loads atomic.Bool
}

const llamaPage = "/metrics"

// llama is a model in the list of llama-server. Only a router says in which state it is.
type llama struct {
	card
	Status *struct {
		Value  string `json:"value"`
		Failed bool   `json:"failed"`
	} `json:"status"`
}

func (l llama) is(status string) bool { return l.Status != nil && l.Status.Value == status }

func (s *llamacpp) models(ctx context.Context) ([]llama, error) {
	a, err := s.get(ctx, "/models")
	if err != nil {
		return nil, err
	}
	if !a.ok() {
		return nil, a.err()
	}
	var list struct{ Data []llama }
	if err := a.read(&list); err != nil {
		return nil, err
	}
	return list.Data, nil
}

func (s *llamacpp) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	health, err := s.get(ctx, "/health")
	switch {
	case err != nil:
		return lost(err)
	case health.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s", health)
	case !health.ok():
		return s.strange(ctx, "llamacpp", health)
	}
	models, err := s.models(ctx)
	if err != nil {
		return seen(pb.InstanceState_INSTANCE_STATE_READY, nil, "%s", health)
	}
	if len(models) > 0 && models[0].OwnedBy != "" && models[0].OwnedBy != "llamacpp" {
		return s.strange(ctx, "llamacpp", health)
	}
	if len(models) == 0 || models[0].Status != nil {
		return s.probeRouter(ctx, models).noting(wrongModel(s.cfg.Model, models, func(m llama) string { return m.ID }))
	}
	found := []*pb.ModelRef{{Name: models[0].ID}}
	var props struct {
		Sleeping bool `json:"is_sleeping"`
	}
	if a, err := s.get(ctx, "/props"); err == nil && a.ok() && a.read(&props) == nil && props.Sleeping {
		s.pages.Store(&[]string{})
		return seen(pb.InstanceState_INSTANCE_STATE_WARM, found, "GET /props: sleeping after being idle")
	}
	s.pages.Store(&[]string{llamaPage}) // not before it is known: others read the counters meanwhile
	return seen(pb.InstanceState_INSTANCE_STATE_READY, found, "%s", health)
}

// probeRouter is the state of the configured model, or the best of all.
func (s *llamacpp) probeRouter(ctx context.Context, models []llama) Probe {
	var ready []*pb.ModelRef
	state := pb.InstanceState_INSTANCE_STATE_LIVE
	reason := "GET /models: no model is loaded"
	pages := []string{}
	defer func() { s.pages.Store(&pages) }()
	s.loads.Store(slices.ContainsFunc(models, func(m llama) bool { return m.is("loading") }))
	for _, m := range models {
		wanted := s.cfg.Model == "" || m.ID == s.cfg.Model
		if wanted && m.is("loaded") && s.lost(ctx, m) {
			state = pb.InstanceState_INSTANCE_STATE_FAILED
			reason = fmt.Sprintf("the process of %s has died, and the router has not noticed", m.ID)
			continue
		}
		if m.is("loaded") {
			pages = append(pages, llamaPage+"?model="+url.QueryEscape(m.ID))
		}
		if !wanted {
			continue
		}
		switch {
		case m.is("loaded"):
			ready = append(ready, &pb.ModelRef{Name: m.ID})
		case m.is("sleeping"):
			state = pb.InstanceState_INSTANCE_STATE_WARM
			reason = fmt.Sprintf("GET /models: %s is sleeping", m.ID)
		case m.is("loading") && state != pb.InstanceState_INSTANCE_STATE_WARM:
			state = pb.InstanceState_INSTANCE_STATE_LOADING
			reason = fmt.Sprintf("GET /models: %s is loading", m.ID)
		case m.Status == nil || !m.Status.Failed || s.cfg.Model == "":
		case s.worked.Load():
			state = pb.InstanceState_INSTANCE_STATE_FAILED
			reason = fmt.Sprintf("GET /models: the process of %s has died, see the server's log", m.ID)
		default: // it can be told to load it again
			reason = fmt.Sprintf("GET /models: %s could not be loaded, see the server's log", m.ID)
		}
		s.worked.Store(m.is("loaded") || m.is("sleeping") || s.worked.Load() && m.Status != nil && m.Status.Failed)
	}
	if len(ready) > 0 {
		state = pb.InstanceState_INSTANCE_STATE_READY
		reason = fmt.Sprintf("GET /models: %d loaded", len(ready))
	}
	return seen(state, ready, "%s", reason)
}

// lost reports whether a router cannot reach the process of a model that it has loaded. One that
// hangs is for Progress to find.
func (s *llamacpp) lost(ctx context.Context, m llama) bool {
	ctx, cancel := half(ctx)
	defer cancel()
	a, err := s.get(ctx, "/props?model="+url.QueryEscape(m.ID))
	return err == nil && a.status == http.StatusInternalServerError
}

// Progress adds up what all models have done, and wakes none: one that sleeps has no work.
func (s *llamacpp) Progress(ctx context.Context) (Progress, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if s.pages.Load() == nil {
		s.Probe(ctx) // to read them unseen could wake it
	}
	pages := []string{llamaPage}
	if known := s.pages.Load(); known != nil {
		pages = *known
	}
	if len(pages) == 0 {
		return Progress{Steps: s.steps.Load(), Completed: s.completed.Load()}, nil
	}
	short, stop := half(ctx)
	defer stop()
	all := Progress{}
	for _, page := range pages {
		p, err := s.progress(short, s.lacks, s.base+page, counters{
			steps:     "llamacpp:n_decode_total",
			running:   "llamacpp:requests_processing",
			queued:    "llamacpp:requests_deferred",
			completed: "llamacpp:tokens_predicted_total",
			flag:      "start it with --metrics",
		})
		if errors.Is(err, context.DeadlineExceeded) {
			if a, herr := s.get(ctx, "/health"); herr == nil && a.ok() {
				// In a step, or hanging. On a slow processor one step may be a whole prompt: the
				// canary could wait behind one.
				return Progress{Steps: s.steps.Load(), Completed: s.completed.Load(), Running: 1, Hidden: true}, nil
			}
		}
		if err != nil {
			return Progress{}, err
		}
		all.Steps += p.Steps
		all.Running += p.Running
		all.Queued += p.Queued
		all.Completed += p.Completed
	}
	s.steps.Store(all.Steps)
	s.completed.Store(all.Completed)
	return all, nil
}

// Canary asks no model of a router that is not loaded: the router would load it.
func (s *llamacpp) Canary(ctx context.Context) error { return s.sing(ctx, "loaded") }

// Wake implements Server: any request wakes a model that sleeps.
func (s *llamacpp) Wake(ctx context.Context) error { return s.sing(ctx, "sleeping") }

// sing asks the configured model for a token, or the first that is as it should be.
func (s *llamacpp) sing(ctx context.Context, status string) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	name := s.cfg.Model
	if name == "" {
		limited, stop := half(ctx)
		defer stop()
		models, err := s.models(limited)
		if err != nil {
			return s.tryRoutes(ctx, "") // a server with one model needs no name
		}
		i := slices.IndexFunc(models, func(m llama) bool { return m.Status == nil || m.is(status) })
		if i < 0 {
			return fmt.Errorf("%w: llama-server has no model %s: load one, or name one with --instance-model",
				hastate.ErrPrecondition, status)
		}
		name = models[i].ID
	}
	return s.complete(ctx, name)
}

func (s *llamacpp) Load(ctx context.Context, model *pb.ModelRef) error {
	return s.shift(ctx, model.GetName(), "/models/load", "loaded")
}

func (s *llamacpp) Unload(ctx context.Context, model *pb.ModelRef) error {
	return s.shift(ctx, model.GetName(), "/models/unload", "unloaded")
}

// shift tells a router to load or unload a model and waits until it has.
func (s *llamacpp) shift(ctx context.Context, name, path, status string) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	model, err := s.find(ctx, name)
	switch {
	case err != nil:
		return err
	case model.Status == nil && status == "loaded":
		return nil // the one that it was started with
	case model.Status == nil:
		return s.lacks.Unload(ctx, nil)
	case model.is(status):
		return nil
	case status == "loaded" && model.is("sleeping"): // a router says that it is running already
		return s.complete(ctx, name)
	}
	a, err := s.post(ctx, path, map[string]any{"model": name})
	if err != nil {
		return err
	}
	if !a.ok() {
		return a.err()
	}
	return until(
		ctx,
		fmt.Sprintf("llama-server to report %s for %s", status, name),
		func(ctx context.Context) (bool, error) {
			m, err := s.find(ctx, name)
			if err == nil && m.Status != nil && m.Status.Failed && status == "loaded" {
				err = fmt.Errorf("%w: llama-server could not load %s: see its log", hastate.ErrPrecondition, name)
			}
			return err == nil && m.is(status), err
		},
	)
}

func (s *llamacpp) find(ctx context.Context, name string) (llama, error) {
	models, err := s.models(ctx)
	if err != nil {
		return llama{}, err
	}
	if i := slices.IndexFunc(models, func(m llama) bool { return m.ID == name }); i >= 0 {
		return models[i], nil
	}
	if len(models) == 1 && models[0].Status == nil {
		return llama{}, s.no("serves %s and cannot load %q on request: start it with that model, or with --alias",
			models[0].ID, name)
	}
	return llama{}, fmt.Errorf("%w: llama-server has no model %q: put it into its cache or its --models-dir",
		hastate.ErrPrecondition, name)
}

// Silence probes each time: a model that was asleep, or out of memory, may have got a request since.
func (s *llamacpp) Silence(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.idle(ctx, func(ctx context.Context) (Progress, error) {
		s.Probe(ctx)
		p, err := s.Progress(ctx)
		if s.loads.Load() {
			p.Queued++
		}
		return p, err
	})
}

// LoadsOnDemand implements OnDemandLoader. A router does, unless it runs with --no-models-autoload.
func (s *llamacpp) LoadsOnDemand(ctx context.Context) bool {
	var props struct {
		Autoload bool `json:"models_autoload"`
	}
	if a, err := s.get(ctx, "/props"); err != nil || !a.ok() || a.read(&props) != nil || !props.Autoload {
		return false
	}
	models, err := s.models(ctx)
	return err == nil && len(models) > 0
}
