// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hastate/hastate"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for vLLM's OpenAI server ("vllm serve").
//
// Written against the sources of 2026 (V1 engine, releases after 0.18) of vllm-project/vllm:
// entrypoints/serve (health, sleep, rlhf), v1/metrics/loggers.py, v1/engine (async_llm.py,
// output_processor.py), v1/core/kv_cache_manager.py.
//
// Its traps:
//   - /health is 200 unless the engine has died: while it hangs, and while it sleeps. A
//     request to a sleeping engine has crashed it. So a probe asks /is_sleeping, too, which only
//     the development mode has.
//   - /is_sleeping and /is_paused are answered by the engine between two steps. If the answer does
//     not come, the engine works or hangs: the counters tell which.
//   - The gauges are those of the last step: a request that hangs in its first one is in none of
//     them, and the engine looks idle. So an idle engine is asked, too, whether it sleeps: one that
//     gives no answer is in a step. On a processor in place of an accelerator that step may take as
//     long as canaries are waited for.
//   - The counter of steps stands still while a long prompt is read in chunks: it counts steps with
//     output. What moves with each chunk is the use of the KV cache, as the scheduler tells it
//     after each step. Models that keep a window of the prompt only, or a state, use no more of it
//     after a while: there the time allowed for a prefill counts.
//   - request_success_total leaves out requests whose clients have gone. One that takes the place
//     of such a request is seen in prefix_cache_queries_total, which grows when a prompt begins to
//     be read, unless prefix caching is off: a hang is found out after the time for a prefill then.
//   - With data parallelism each engine has counters of its own. Their sums hide one that hangs.
//   - Each request is a line in its log, also a probe.
//   - The Rust frontend has no counter of steps. The token counters stand in for it.
//   - A realtime session whose client is quiet counts as a waiting request ("deferred"), and causes
//     no step.
//   - During elastic scaling every path returns 503 with a message. The 503 of a dead engine has no
//     body.
//   - The port opens when the model is loaded. Before that connections are refused.
//   - SIGTERM aborts what is running, unless --shutdown-timeout is given.
//   - --api-key guards /v1 only: without the key canaries fail, and all else seems well.
var _ = register(&Preset{
	Name:     "vllm",
	About:    "vLLM's OpenAI server",
	Versions: "after 0.18 (V1 engine)",
	Source:   "sources of vllm-project/vllm",
	Port:     8000,
	Probe:    "GET /health; GET /is_sleeping and /is_paused: warm; GET /v1/models",
	Progress: "vllm:iteration_tokens_total_count (or the token counters), vllm:num_requests_running, " +
		"vllm:num_requests_waiting, vllm:kv_cache_usage_perc, " +
		"vllm:prefix_cache_queries_total and vllm:request_success_total of GET /metrics",
	Canary: openaiPreset.Canary,
	Load:   "only the model that the server was started with",
	Sleep: "POST /sleep?level=1 puts the weights into the host's memory, " +
		"POST /wake_up brings them back (--instance-standby sleep)",
	Silence: "POST /pause?mode=abort aborts all requests; when the metrics show none, POST /resume",
	Settings: []Setting{
		{
			"VLLM_SERVER_DEV_MODE=1 in its environment",
			"sleep, sleep detection, and aborting requests without a restart if the server is not fenced at the " +
				"gate; restrict access to the port, since any client can do the same",
		},
		{
			"--enable-sleep-mode",
			"--instance-standby sleep; without it the server may report that it sleeps and free no memory",
		},
	},
	Traps: []string{
		"/health is 200 while the engine hangs or sleeps; a request to a sleeping engine has crashed it.",
		"During a chunked prefill only KV cache usage changes, " +
			"and not even that if the model keeps a window of the prompt: allow a prefill more time than decoding.",
		"Without prefix caching a hang is detected after the prefill stall timeout, not the decode stall timeout.",
		"Without an accelerator the first part of a long prompt may take more than 30 s, and looks like a hang: " +
			"raise --instance-stall-idle, or lower --max-num-batched-tokens.",
		"Connections are refused until the model is loaded.",
		"SIGTERM aborts what is running, unless --shutdown-timeout is given, which needs 0.18 or later.",
	},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		return &vllm{lacks: "vLLM", client: c}, err
	},
})

const vllmDevMode = "start it with VLLM_SERVER_DEV_MODE=1 in its environment, and restrict access to its port"

type vllm struct {
	lacks
	*client
	record
	// noDevModeAt is when the server last showed that it has no development mode, or nil.
	noDevModeAt atomic.Pointer[time.Time]
	// listed is its latest list of models, or nil.
	listed atomic.Pointer[modelList]
}

// modelList is what a server listed at a time.
type modelList struct {
	cards []card
	at    time.Time
}

// What rarely changes in a process is asked for again after these times, or after any failed probe.
const (
	modelListTTL = 10 * time.Second
	devModeTTL   = 10 * time.Minute
)

func (s *vllm) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	return s.settle(s.probe(ctx))
}

func (s *vllm) probe(ctx context.Context) Probe {
	health, err := s.get(ctx, "/health")
	if err != nil || !health.ok() { // another process may follow
		s.noDevModeAt.Store(nil)
		s.listed.Store(nil)
	}
	switch {
	case err != nil:
		return lost(err)
	case health.scaling():
		return s.scalingProbe(health, s.cfg.Model)
	case health.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_FAILED, nil, "%s: the engine has died", health)
	case health.status != http.StatusOK:
		return s.strange(ctx, "vllm", health)
	}
	cards, err := s.recentCards(ctx)
	if _, ok := errors.AsType[*wrongPresetError](err); ok {
		return Probe{Reach: Silent, Reason: err.Error()}
	}
	models := refs(cards) // without them it is no less healthy
	for _, flag := range []string{"is_sleeping", "is_paused"} {
		on, err := s.probeFlag(ctx, flag)
		switch {
		case errors.Is(err, ErrUnsupported):
			return seen(pb.InstanceState_INSTANCE_STATE_READY, models, "%s", health)
		case err != nil:
			return seen(pb.InstanceState_INSTANCE_STATE_READY, models, "%s; the engine is busy or hung: %v",
				health, err)
		case on:
			return seen(pb.InstanceState_INSTANCE_STATE_WARM, models, "GET /%s: true", flag)
		}
	}
	return seen(pb.InstanceState_INSTANCE_STATE_READY, models, "%s", health)
}

// recentCards returns the server's models, which it lists at most once per modelListTTL.
func (s *vllm) recentCards(ctx context.Context) ([]card, error) {
	if list := s.listed.Load(); list != nil && time.Since(list.at) < modelListTTL {
		return list.cards, nil
	}
	cards, err := s.cards(ctx, "vllm")
	if err == nil && len(cards) > 0 {
		s.listed.Store(&modelList{cards: cards, at: time.Now()})
	}
	return cards, err
}

// lacksDevMode reports whether the server is known to have no development mode.
func (s *vllm) lacksDevMode() bool {
	since := s.noDevModeAt.Load()
	return since != nil && time.Since(*since) < devModeTTL
}

// probeFlag is flag for the regular probes, which do not ask a server without the development mode.
func (s *vllm) probeFlag(ctx context.Context, name string) (bool, error) {
	if s.lacksDevMode() {
		return false, ErrUnsupported
	}
	on, err := s.flag(ctx, name)
	if name == "is_sleeping" && errors.Is(err, ErrUnsupported) {
		s.noDevModeAt.Store(new(time.Now()))
	}
	return on, err
}

// flag asks the engine a question of the development mode. Half of the time is left if there is no
// answer.
func (s *vllm) flag(ctx context.Context, name string) (bool, error) {
	ctx, cancel := half(ctx)
	defer cancel()
	a, err := s.get(ctx, "/"+name)
	if err != nil {
		return false, err
	}
	if a.missing() {
		return false, s.no("does not report whether it is sleeping: %s", vllmDevMode)
	}
	var flags map[string]bool
	if !a.ok() {
		return false, a.err()
	}
	if err := a.read(&flags); err != nil {
		return false, err
	}
	return flags[name], nil
}

func (s *vllm) Progress(ctx context.Context) (Progress, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	p, err := s.progress(ctx, s.lacks, s.base+"/metrics", counters{
		steps:       "vllm:iteration_tokens_total_count",
		running:     "vllm:num_requests_running",
		queued:      "vllm:num_requests_waiting",
		reading:     "vllm:kv_cache_usage_perc",
		turnover:    [2]string{"vllm:prefix_cache_queries_total", "vllm:request_success_total"},
		tokens:      [2]string{"vllm:generation_tokens_total", "vllm:prompt_tokens_total"},
		completed:   "vllm:request_success_total",
		waitReasons: "vllm:num_requests_waiting_by_reason",
		flag:        "start it without --disable-log-stats",
	})
	if err != nil || p.Running+p.Queued > 0 || s.lacksDevMode() {
		return p, err
	}
	short, stop := context.WithTimeout(ctx, stepPatience)
	defer stop()
	if _, err := s.get(short, "/is_sleeping"); errors.Is(err, context.DeadlineExceeded) {
		// In the first step of a request, or hanging.
		p.Running = 1
		p.InStep = true
	}
	return p, nil
}

// checkAwake asks again whether the engine sleeps: it would not survive a request, and may have
// fallen asleep since the last probe.
func (s *vllm) checkAwake(ctx context.Context) error {
	if asleep, err := s.probeFlag(ctx, "is_sleeping"); err == nil && asleep {
		return fmt.Errorf("%w: vLLM is sleeping: wake it before sending requests", hastate.ErrPrecondition)
	}
	return nil
}

func (s *vllm) Canary(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if err := s.checkAwake(ctx); err != nil {
		return err
	}
	return s.complete(ctx, s.cfg.Model)
}

// Load: a process has one model. That one is loaded.
func (s *vllm) Load(ctx context.Context, model *pb.ModelRef) error {
	return s.serves(ctx, s.lacks, "vllm", model)
}

// serves is Load for servers that have the one model which they were started with.
func (c *client) serves(ctx context.Context, l lacks, preset string, model *pb.ModelRef) error {
	cards, err := c.cards(ctx, preset)
	if err != nil {
		return err
	}
	var names []string
	for _, card := range cards {
		if card.ID == model.GetName() {
			return nil
		}
		names = append(names, card.ID)
	}
	return l.no("serves %s and cannot load %q on request: start it with that model, or with --served-model-name",
		strings.Join(names, ", "), model.GetName())
}

func (s *vllm) Sleep(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if err := s.order(ctx, "/sleep?level=1"); err != nil {
		return err
	}
	asleep, err := s.flag(ctx, "is_sleeping")
	if err == nil && !asleep {
		return s.no("did not enter sleep mode: start it with --enable-sleep-mode")
	}
	return err
}

// Wake ends a pause, too, as a Silence that was cut short leaves one.
func (s *vllm) Wake(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	asleep, err := s.flag(ctx, "is_sleeping")
	if err != nil {
		return err
	}
	if asleep {
		if err := s.order(ctx, "/wake_up"); err != nil {
			return err
		}
	}
	paused, err := s.flag(ctx, "is_paused")
	if errors.Is(err, ErrUnsupported) {
		return nil // a release that cannot pause
	}
	if err == nil && paused {
		return s.order(ctx, "/resume")
	}
	return err
}

// order sends a command of the development mode.
func (s *vllm) order(ctx context.Context, path string) error {
	a, err := s.post(ctx, path, nil)
	switch {
	case err != nil:
		return err
	case a.missing():
		return s.no("does not support %s: %s", a.asked, vllmDevMode)
	case !a.ok():
		return a.err()
	}
	return nil
}

// Silence leaves the engine paused if it fails: a paused engine works on nothing, and a request
// that comes meanwhile waits.
func (s *vllm) Silence(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	err := silence(ctx, func(ctx context.Context) error { return s.order(ctx, "/pause?mode=abort") }, s.Progress)
	if err != nil {
		return fmt.Errorf("abort vLLM's requests: %w", err)
	}
	return s.order(ctx, "/resume")
}

// abilities does not advise the development mode, which lets any client stop the engine and which
// most deployments do not need.
func (s *vllm) abilities() []ability {
	optional := func(ctx context.Context, flag, neededFor string) error {
		_, err := s.flag(ctx, flag)
		if errors.Is(err, ErrUnsupported) {
			return fmt.Errorf("%w: needed only for %s: see 'hactl preset show vllm'", ErrUnsupported, neededFor)
		}
		return err
	}
	return []ability{
		{"sleep", "the server can sleep", func(ctx context.Context) error {
			if err := optional(ctx, "is_sleeping", "--instance-standby sleep"); err != nil {
				return err
			}
			return s.sleepMode(ctx)
		}},
		{"silence", "the server can be paused", func(ctx context.Context) error {
			return optional(ctx, "is_paused", "kill fencing of a server that hanode does not start")
		}},
	}
}

// sleepMode checks for --enable-sleep-mode, without which /sleep succeeds and frees no memory.
func (s *vllm) sleepMode(ctx context.Context) error {
	ctx, cancel := half(ctx) // the first response is slow, because it lists the installed packages
	defer cancel()
	var info struct {
		Config struct {
			Model struct {
				SleepMode *bool `json:"enable_sleep_mode"`
			} `json:"model_config"`
		} `json:"vllm_config"`
	}
	a, err := s.get(ctx, "/server_info?config_format=json")
	switch {
	case err != nil || a.read(&info) != nil || info.Config.Model.SleepMode == nil:
		return s.no("did not report whether it has --enable-sleep-mode, which --instance-standby sleep needs")
	case !*info.Config.Model.SleepMode:
		return s.no("would free no memory: for --instance-standby sleep, start it with --enable-sleep-mode")
	}
	return nil
}
