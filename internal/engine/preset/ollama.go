// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/kinds"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for Ollama.
//
// Written against server/routes.go, server/sched.go, llm/server.go and api/types.go of
// ollama/ollama, releases 0.6.8 to 0.33. What is said of runners and of the list was seen with
// 0.6.8 and 0.24.0.
//
// Its traps:
//   - "Ollama is running" says that the process runs. Models are loaded by the first request and
//     unloaded after five idle minutes: Load pins one.
//   - A request with other options than the loaded model has (num_ctx above all) loads the model
//     anew, also a canary. From release 0.10 on the canary gives the num_ctx that it finds; before,
//     set num_ctx in the Modelfile and not in requests.
//   - /api/generate rejects an embedding model, even to load it. /api/embed takes its place.
//   - It counts nothing. Whether it works is seen by canaries, which wait behind other requests,
//     and by the answers that go through the gate beside it.
//   - 0.24.0 answers one request at a time, unless OLLAMA_NUM_PARALLEL says more: a canary then
//     waits for the whole answer of another. Where clients use the gate that does no harm as long
//     as each answer begins, and goes on, within Stall.Prefill: one that is not streamed has to end
//     by then. Where they do not, a server that works is taken for one that hangs if an answer
//     takes longer than Stall.Idle times the canaries.
//   - SIGTERM cuts the streams that are running, and unloading a model waits for them: no call ends
//     them.
//   - The runner is a process of its own: it can hang or die while the server answers, and the list
//     of models shows it as before.
//   - The next request starts another runner for one that has died at once, and for one that hangs
//     after 10 s (20 s with 0.24.0), when its other requests have ended. An answer that was under
//     way ends with an error as its last line, and in good order for HTTP.
//   - A server that is killed leaves its runner, with the model's memory: 'hanode run -- ollama
//     serve' ends it, too.
//   - The list of models has those that are still being loaded, but with 0.24.0 most come on it
//     when their weights have been read. Until its first request has ended, the time at which such
//     a model expires moves along with the clock.
//   - A load ends when the request that has asked for it is given up, a canary, too: Stall.Idle has
//     to be longer than a load, or a runner that has died is not replaced by the server.
//   - With 0.24.0 a load whose runner dies gets no answer at all, and the model is not on the list.
//     0.6.8 says so at once. It dies for want of memory, or as another program has taken the port
//     that the server had found free for it.
//   - Before release 0.32.4 the list is read without a lock: a probe in the moment in which a model
//     comes or goes may end the server (ollama#17376).
//   - From release 0.32.4 on the list gives no answer while a model is being loaded, or while the
//     server waits up to 10 s for a runner that hangs.
var _ = register(&Preset{
	Name:     "ollama",
	About:    "Ollama",
	Versions: "0.6.8 to 0.33",
	Source:   "sources of ollama/ollama",
	Port:     11434,
	Probe:    "GET /api/ps: ready when the model is in memory, with its digest",
	Canary:   "one token from POST /api/generate, or POST /api/embed for an embedding model",
	Load: "POST /api/generate without a prompt, and keep_alive -1 to load or 0 to unload; " +
		"the model is NAME:VERSION",
	Settings: []Setting{
		{"OLLAMA_NUM_PARALLEL=4", "canaries alongside other requests: newer releases serve one request at a time"},
	},
	Traps: []string{
		"SIGTERM aborts running streams.",
		"A model that is not pinned is unloaded after five idle minutes.",
		"A request with another num_ctx reloads the model: set it in the Modelfile, not in requests.",
		"Ollama has no metrics: only a canary, which queues behind other requests, " +
			"or a response passing through the gate shows that it works.",
		"The runner can hang while the API still responds: only blind canaries detect that (--instance-canary-blind).",
	},
	signs: []sign{
		{"/", func(a *answer) bool { return a.ok() && strings.Contains(string(a.body), "Ollama is running") }},
	},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		server := &ollama{lacks: "Ollama", client: c, patience: loadPatience}
		if err == nil && kinds.Of("ollama").Swaps(cfg.Model) {
			server.cfg.Model = ""
			return &swappingOllama{ollama: server, runners: map[string]string{}, wasOnGPU: map[string]bool{}}, nil
		}
		return server, err
	},
})

const (
	// loadPatience is after what time a load that has no answer must be on the list, the first
	// time, besides the time to read the model with loadRate, in bytes a second. It is twice as
	// much each time that it was not: some disks are slower.
	loadPatience = 15 * time.Second
	loadRate     = 100 << 20
	// longestRead bounds that time, in seconds: no size makes it overflow.
	longestRead = 24 * 60 * 60
)

type ollama struct {
	lacks
	*client
	// patience is loadPatience, but for tests.
	patience time.Duration
	// told is the model that it was told to load last; nil: none yet. Others may stay in memory
	// beside it.
	told atomic.Pointer[string]
	// capped caches contextCap for one model.
	capped atomic.Pointer[contextCap]
	// store caches the list of pulled models.
	store atomic.Pointer[storeList]

	mu sync.Mutex
	// held are the models that have been in memory since a former probe.
	held []loaded
	// last is the one that counts as it was in memory last.
	last loaded
}

// model is the one that counts; empty: any.
func (s *ollama) model() string {
	if name := s.told.Load(); name != nil {
		return *name
	}
	return tagged(s.cfg.Model)
}

// loaded is a model in Ollama's memory, or on its way there.
type loaded struct {
	Name    string    `json:"name"`
	Digest  string    `json:"digest"`
	Context int       `json:"context_length"`
	Expires time.Time `json:"expires_at"`
	// Size is all of its memory, and SizeVRAM the part on GPUs.
	Size     int64 `json:"size"`
	SizeVRAM int64 `json:"size_vram"`
}

// find finds a model by its name with the tag; the first without a name.
func find(models []loaded, name string) (loaded, bool) {
	i := slices.IndexFunc(models, func(m loaded) bool { return name == "" || m.Name == name })
	if i < 0 {
		return loaded{}, false
	}
	return models[i], true
}

// tagged is a model's name with its tag, which Ollama lets people leave out.
func tagged(name string) string {
	if name == "" || strings.Contains(name[strings.LastIndex(name, "/")+1:], ":") {
		return name
	}
	return name + ":latest"
}

// nameOf is what Ollama calls a registered model.
func nameOf(model *pb.ModelRef) string {
	if v := model.GetVersion(); v != "" && tagged(model.GetName()) != model.GetName() {
		return model.GetName() + ":" + v
	}
	return tagged(model.GetName())
}

func (m loaded) ref() *pb.ModelRef {
	name := m.Name
	version := ""
	if i := strings.LastIndex(name, ":"); i > strings.LastIndex(name, "/") {
		version = name[i+1:]
		name = name[:i]
	}
	ref := &pb.ModelRef{Name: name, Version: version}
	if m.Digest != "" {
		ref.Digest = "sha256:" + strings.TrimPrefix(m.Digest, "sha256:")
	}
	return ref
}

func (s *ollama) memory(ctx context.Context) (*answer, []loaded, error) {
	a, err := s.get(ctx, "/api/ps")
	if err != nil || !a.ok() {
		return a, nil, err
	}
	var list struct{ Models []loaded }
	if err := a.read(&list); err != nil {
		return a, nil, err
	}
	return a, list.Models, nil
}

// Probe says LIVE, not LOADING, of a server that loads its model: a request with other options makes
// a primary load it anew, and would make the next one.
func (s *ollama) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	limited, cancelList := half(ctx)
	defer cancelList()
	a, models, err := s.memory(limited)
	if err != nil {
		return s.unlisted(ctx, err)
	}
	if !a.ok() {
		return s.strange(ctx, "ollama", a)
	}
	l := s.state(a.asked, s.settled(ctx, models), len(models))
	if l.State != pb.InstanceState_INSTANCE_STATE_LIVE || s.cfg.Model == "" || s.told.Load() != nil {
		return l
	}
	pulled := s.recentlyStored(ctx)
	if pulled != nil && len(pulled) == 0 {
		return l.noting(s.pullAdvice(s.cfg.Model))
	}
	return l.noting(wrongModel(s.model(), pulled, func(m stored) string { return m.Name }))
}

// pullAdvice says how to give an empty server a model.
func (s *ollama) pullAdvice(model string) string {
	target, _ := parseURL(s.cfg.Target) // newClient has checked it
	return "the server has no models yet: run 'OLLAMA_HOST=" + target.Host + " ollama pull " + model + "' on its host"
}

// state is how the server stands with some models in memory, out of those that it lists.
func (s *ollama) state(why string, models []loaded, listed int) Probe {
	var found []*pb.ModelRef
	name := s.model()
	for _, m := range models {
		if m.Name == name { // what the instance has is the first
			found = slices.Insert(found, 0, m.ref())
			continue
		}
		found = append(found, m.ref())
	}
	if _, ok := find(models, name); !ok {
		if listed > len(models) {
			why += ", which lists the model while it is still loading"
		}
		return seen(pb.InstanceState_INSTANCE_STATE_LIVE, found, "%s: %s is not in memory",
			why, cmp.Or(untagged(name), "a model"))
	}
	return seen(pb.InstanceState_INSTANCE_STATE_READY, found, "%s: %d models in memory", why, len(found))
}

// settled leaves out the models that are still being loaded. One that was in memory before stays
// in: whether its runner works is for canaries to say.
func (s *ollama) settled(ctx context.Context, models []loaded) []loaded {
	s.mu.Lock()
	held := s.held
	s.mu.Unlock()
	var again []loaded
	asked := false
	in := slices.DeleteFunc(slices.Clone(models), func(m loaded) bool {
		if before, ok := find(held, m.Name); ok && before.Digest == m.Digest {
			return false
		}
		if !asked {
			_, again, _ = s.memory(ctx) // without an answer the next probe will tell
			asked = true
		}
		now, ok := find(again, m.Name)
		return !ok || !now.Expires.Equal(m.Expires)
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = in
	if m, ok := find(in, s.model()); ok {
		s.last = m
	}
	return in
}

// again is a model as it was in memory last, once: with other options than its clients use their
// next request would load it anew, and so would this load if theirs is under way. What did not fit
// does not stand in the way of the next try.
func (s *ollama) again(name string) loaded {
	s.mu.Lock()
	defer s.mu.Unlock()
	m := s.last
	s.last = (loaded{})
	if m.Name != name {
		return loaded{Name: name}
	}
	return m
}

// unlisted is the Probe of a server that does not list its models. If it answers otherwise it loads
// one, or its runner hangs, which only a canary shows.
func (s *ollama) unlisted(ctx context.Context, why error) Probe {
	if errors.Is(why, errRefused) {
		return lost(why)
	}
	if a, err := s.get(ctx, "/api/version"); err != nil || !a.ok() {
		return lost(why)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state("the model list is blocked by a loading or hung model", s.held, len(s.held))
}

// options are those that a model has in memory: with others it would be loaded anew.
func (m loaded) options(more map[string]any) map[string]any {
	if m.Context > 0 {
		more["num_ctx"] = m.Context
	}
	return more
}

// Canary keeps the options that the model was loaded with, and how long it stays.
func (s *ollama) Canary(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	a, models, err := s.memory(ctx)
	if err != nil {
		return err
	}
	if !a.ok() {
		return a.err()
	}
	m, _ := find(models, s.model())
	name := cmp.Or(m.Name, s.model())
	if name == "" {
		return fmt.Errorf("%w: Ollama has no model in memory: load one, or name one with --instance-model",
			hastate.ErrPrecondition)
	}
	return s.askForToken(ctx, name, m)
}

// askForToken has a model generate one token. m is that model in memory, or zero.
func (s *ollama) askForToken(ctx context.Context, name string, m loaded) error {
	return s.generate(ctx, map[string]any{
		"model": name, "prompt": "a", "raw": true, "stream": false,
		"options": s.asRequested(ctx, m).options(map[string]any{"num_predict": 1, "temperature": 0}),
	})
}

// Idle implements Idler. The time at which a model expires is set when the last of its requests
// ends: one that asks for nothing moves it, unless there are others.
func (s *ollama) Idle(ctx context.Context) (bool, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	a, models, err := s.memory(ctx)
	if err != nil {
		return false, err
	}
	if !a.ok() {
		return false, a.err()
	}
	for _, m := range models {
		err := s.generate(ctx, map[string]any{
			"model":   m.Name,
			"stream":  false,
			"options": s.asRequested(ctx, m).options(map[string]any{}),
		})
		if err != nil {
			return false, err
		}
		if idle, err := s.moved(ctx, m); !idle {
			return false, err
		}
	}
	return true, nil
}

// moved reports whether a model has soon another time at which it expires, or is gone. Two answers
// have to agree: before its first request has ended the time moves by itself.
func (s *ollama) moved(ctx context.Context, m loaded) (bool, error) {
	const asks, apart = 5, 10 * time.Millisecond
	last := m.Expires
	for range asks {
		_, models, err := s.memory(ctx)
		if err != nil {
			return false, err
		}
		now, ok := find(models, m.Name)
		if !ok || now.Expires.Equal(last) && !last.Equal(m.Expires) {
			return true, nil
		}
		last = now.Expires
		if err := retry.Sleep(ctx, apart); err != nil {
			return false, err
		}
	}
	return false, nil
}

func (s *ollama) generate(ctx context.Context, body map[string]any) error {
	a, err := s.post(ctx, "/api/generate", body)
	if err == nil && (a.mentions("does not support generate") || a.encoderOnly()) {
		a, err = s.post(ctx, "/api/embed", asEmbedding(body))
	}
	if err != nil {
		return err
	}
	if a.status == http.StatusNotFound {
		return fmt.Errorf(
			"%w: %w: Ollama has no model %v: get it with 'ollama pull', or create that name with 'ollama cp' (%s)",
			hastate.ErrPrecondition, kinds.ErrNotPulled, body["model"], a,
		)
	}
	if a.status == http.StatusServiceUnavailable { // only of a full queue
		return fmt.Errorf("%w: %s", ErrBusy, a)
	}
	return canaryResult(a, nil)
}

// asEmbedding converts a request for /api/generate into one for /api/embed. Without an input that
// only loads the model, as the former does without a prompt.
func asEmbedding(generate map[string]any) map[string]any {
	embed := map[string]any{}
	for from, to := range map[string]string{
		"model":      "model",
		"prompt":     "input",
		"keep_alive": "keep_alive",
		"options":    "options",
	} {
		if v, ok := generate[from]; ok {
			embed[to] = v
		}
	}
	return embed
}

// Load pins the model in memory. If a digest is asked for, it must be that of Ollama's model.
func (s *ollama) Load(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	name := nameOf(model)
	as := s.asRequested(ctx, s.again(name))
	for patience := s.patience + s.reading(ctx, name); ; patience *= 2 {
		answered, err := s.pin(ctx, as, patience)
		if err != nil {
			return err
		}
		if answered {
			break
		}
	}
	a, models, err := s.memory(ctx)
	if err != nil {
		return err
	}
	for _, m := range models {
		if m.Name != name {
			continue
		}
		want := model.GetDigest()
		have := m.ref().GetDigest()
		if want != "" && want != have {
			return fmt.Errorf("%w: Ollama's %s has digest %s, not %s: pull that version, or register this one",
				hastate.ErrPrecondition, name, have, want)
		}
		s.told.Store(&name)
		return nil
	}
	return fmt.Errorf("%w: Ollama loaded %s but does not list it: check that there is enough memory (%s)",
		hastate.ErrPrecondition, name, a)
}

// reading is how long it may take to read a model from a slow disk; 0: its size is not known.
func (s *ollama) reading(ctx context.Context, name string) time.Duration {
	for _, m := range s.stored(ctx) {
		if m.Name == name {
			return time.Duration(min(max(m.Size, 0)/loadRate, longestRead)) * time.Second
		}
	}
	return 0
}

// pin asks for a model to be loaded. answered is false if that was given up: its runner has died,
// or has not begun. It is not if too little time would be left: what was done by then is lost.
func (s *ollama) pin(ctx context.Context, as loaded, patience time.Duration) (answered bool, _ error) {
	asking, giveUp := context.WithCancel(ctx)
	defer giveUp()
	answer := make(chan error, 1)
	body := map[string]any{"model": as.Name, "keep_alive": -1, "stream": false}
	if as.Context > 0 {
		body["options"] = as.options(map[string]any{})
	}
	go func() { answer <- s.generate(asking, body) }()
	timer := time.NewTimer(patience)
	defer timer.Stop()
	select {
	case err := <-answer:
		return true, err
	case <-timer.C:
	}
	if end, _ := ctx.Deadline(); time.Until(end) < 2*patience {
		return true, <-answer
	}
	a, models, err := s.memory(ctx)
	if err == nil && a.ok() && !slices.ContainsFunc(models, func(m loaded) bool { return m.Name == as.Name }) {
		giveUp()
		err := <-answer
		return err == nil, ctx.Err()
	}
	return true, <-answer
}

// Unload waits until the model is out of memory, and so for the requests that it has.
func (s *ollama) Unload(ctx context.Context, model *pb.ModelRef) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	name := nameOf(model)
	if err := s.generate(ctx, map[string]any{"model": name, "keep_alive": 0, "stream": false}); err != nil {
		return err
	}
	return until(ctx, "Ollama to unload "+name, func(ctx context.Context) (bool, error) {
		_, models, err := s.memory(ctx)
		return err == nil && !slices.ContainsFunc(models, func(m loaded) bool { return m.Name == name }), err
	})
}
