// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/tidwall/gjson"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/evidence"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This preset is for SGLang's server ("python -m sglang.launch_server").
//
// Written against the sources of 2026 (releases 0.5) of sgl-project/sglang:
// srt/entrypoints/http_server.py and v1_loads.py, srt/managers/tokenizer_manager.py,
// srt/observability.
//
// Its traps:
//   - /health and /health_generate run one token and take a second at least; in a long prefill they
//     get no answer for 20 s and then a 503. They are asked only if the server has no /ready, or
//     one that says no, and no answer is no failure. Such requests can pile up in the scheduler, so
//     a probe sends one per healthEvery at most.
//   - The scheduler counts tokens before the detokenizer has them. If that hangs, steps go on and
//     nothing completes.
//   - /ready is 503 while it starts or stops, and also after somebody, such as a load balancer, has
//     asked /health in vain: in a long prefill, or for ever if the engine hangs. Only while it
//     starts or stops is /health 503 at once.
//   - sglang:generation_tokens_total counts when a request ends: a long answer looks like a hang.
//     The counter that moves with the work is sglang:realtime_tokens_total, every 40 decoding
//     steps. Older releases do not have it.
//   - The gauges of running requests keep their last value for up to 30 s after the work has ended.
//     So the scheduler is asked itself, at /v1/loads; if it does not answer, it is in a step, or
//     hangs. From 0.5.13 the answer is a snapshot, which a hung scheduler leaves as it was.
//   - Nothing tells that the memory was released. This node remembers that it told the server so,
//     and has forgotten it after a restart. A request would end the engine then; up to 0.5.9 the
//     server's own check leaves it alone, so that a server that may sleep is asked for that
//     (Nudge). From 0.5.10 that check generates, too.
//   - Releasing the memory while requests run brings the scheduler down. They are ended first.
//   - From 1.0 it releases memory only with --admin-api-key. With that key, it aborts requests only
//     with it too.
//   - With --admin-api-key and --api-key it wants one for its work and the other for orders.
//   - After SIGTERM it waits for its requests without a limit, and still accepts new ones.
var _ = register(&Preset{
	Name:     "sglang",
	About:    "SGLang's server",
	Versions: "0.5 to 1.0",
	Source:   "sources of sgl-project/sglang",
	Port:     30000,
	Probe:    "GET /ready, or /health every 30 s in releases without it; GET /model_info",
	Progress: "sglang:realtime_tokens_total, sglang:num_requests_total and sglang:num_aborted_requests_total of GET " +
		"/metrics; running and waiting requests of GET /v1/loads",
	Canary: "GET /health_generate; before a promotion one token from POST /generate, if the model generates",
	Load:   "only the model that the server was started with",
	Sleep: "POST /release_memory_occupation after its requests are aborted, " +
		"POST /resume_memory_occupation (--instance-standby sleep, if hanode starts the server)",
	Silence: "POST /abort_request with abort_all, until GET /v1/loads shows no request",
	Settings: []Setting{
		{"--enable-metrics", "hang detection"},
		{"--enable-memory-saver", "--instance-standby sleep"},
		{"--admin-api-key", "--instance-standby sleep, from 1.0; put the same key into the instance's api_key_file"},
		{
			"--enable-weights-cpu-backup",
			"--instance-standby sleep; without it the weights are lost when the memory is released",
		},
	},
	Traps: []string{
		"/health_generate takes at least a second, and fails during a long prefill: " +
			"set --instance-stall-idle higher than that.",
		"sglang:generation_tokens_total increases when a request completes, not while it runs. " +
			"It stands in for sglang:realtime_tokens_total in releases without that.",
		"The gauges of running requests lag by up to 30 s.",
		"The server does not report that it is sleeping. Do not release its memory by hand: " +
			"from 0.5.10 a health check then runs on released memory.",
		"With --admin-api-key and --api-key both must be the same: hanode uses one key for all requests.",
		"After SIGTERM the server waits for its requests with no timeout.",
	},
	signs: []sign{
		{"/model_info", hasFields("model_path", "is_generation")},
		{"/get_model_info", hasFields("model_path", "is_generation")},
	},
	open: func(cfg Config) (Server, error) {
		c, err := newClient(cfg)
		return &sglang{lacks: "SGLang", client: c}, err
	},
})

// healthPatience ends the question for its health before it finds itself ill
// (SGLANG_HEALTH_CHECK_TIMEOUT, 20 s): a 503 by then says that it starts or stops.
const healthPatience = 5 * time.Second

// healthEvery is how often a probe may cause a generation with /health.
const healthEvery = 30 * time.Second

type sglang struct {
	lacks
	*client
	record
	// checked is when /health last showed that the server was neither starting nor stopping.
	checked atomic.Pointer[time.Time]
	// blocked is since when /ready has been 503 while /health gets no response, or nil.
	blocked atomic.Pointer[time.Time]
	// started is set once this process has been ready. A 503 then means that it is shutting down.
	started atomic.Bool
	// embeds is set if the model does not generate text.
	embeds atomic.Bool
	// asleep: this server was told to release its memory, and not to take it back.
	asleep atomic.Bool
	// known are the requests that the scheduler has told of last; nil: none yet.
	known atomic.Pointer[Progress]
}

func (s *sglang) Probe(ctx context.Context) Probe {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	l := s.probe(ctx)
	if l.State == pb.InstanceState_INSTANCE_STATE_READY || l.Reach == Refused {
		s.settle(l) // only to remember the models
		s.started.Store(l.Reach != Refused)
	}
	if l.State == pb.InstanceState_INSTANCE_STATE_READY && s.paused(ctx) {
		return seen(pb.InstanceState_INSTANCE_STATE_WARM, l.Models,
			"GET /ready: 503, and the idle engine takes no request: generation is paused")
	}
	return l
}

// paused infers /pause_generation, which SGLang does not report. A long prefill can block the
// health check too, but uses KV cache. A hang may look the same, so hang detection resumes after
// healthEvery.
func (s *sglang) paused(ctx context.Context) bool {
	if since := s.blocked.Load(); since == nil || time.Since(*since) > healthEvery {
		return false
	}
	a, err := s.get(ctx, "/v1/loads?include=core")
	if err != nil || !a.ok() {
		return false
	}
	used := gjson.GetBytes(a.body, "loads.#.num_used_tokens").Array()
	return len(used) > 0 && !slices.ContainsFunc(used, func(n gjson.Result) bool { return n.Int() > 0 })
}

// readiness returns the response that says whether the server is starting or stopping. It returns
// nil without an error if a recent /health stands for it, or if the server is asleep.
func (s *sglang) readiness(ctx context.Context) (*answer, error) {
	if s.asleep.Load() {
		return nil, nil // /health would generate on released memory
	}
	ready, err := s.get(ctx, "/ready")
	if err != nil || !ready.missing() && ready.status != http.StatusServiceUnavailable {
		s.checked.Store(nil)
		s.blocked.Store(nil)
		return ready, err
	}
	if last := s.checked.Load(); last != nil && time.Since(*last) < healthEvery {
		return nil, nil
	}
	end, _ := ctx.Deadline() // bound sees to one
	short, stop := context.WithTimeout(ctx, min(time.Until(end)/2, healthPatience))
	defer stop()
	health, err := s.get(short, "/health")
	if err == nil && health.ok() && ready.missing() || errors.Is(err, context.DeadlineExceeded) {
		now := time.Now()
		s.checked.Store(&now)
		if err != nil && !ready.missing() {
			s.blocked.CompareAndSwap(nil, &now)
		}
	}
	return health, err
}

func (s *sglang) probe(ctx context.Context) Probe {
	ready, err := s.readiness(ctx)
	if err != nil && !errors.Is(err, context.DeadlineExceeded) {
		s.started.Store(false) // behind a port forwarder, a restart shows only as broken connections
	}
	switch {
	case err != nil && lost(err).Reach == Refused:
		s.asleep.Store(false) // a new process is awake, and has no requests
		s.known.Store(nil)
		return lost(err)
	case ready != nil && ready.status == http.StatusServiceUnavailable && s.started.Load():
		return seen(pb.InstanceState_INSTANCE_STATE_DRAINING, s.models(), "%s: shutting down", ready)
	case ready != nil && ready.status == http.StatusServiceUnavailable:
		return seen(pb.InstanceState_INSTANCE_STATE_LOADING, nil, "%s: starting or stopping", ready)
	case ready != nil && !ready.ok():
		return s.strange(ctx, "sglang", ready)
	}
	info, models, ierr := s.model(ctx)
	switch {
	case ierr != nil && lost(ierr).Reach == Refused:
		s.asleep.Store(false)
		s.known.Store(nil)
		return lost(ierr)
	case ierr != nil && (err != nil || !errors.Is(ierr, context.DeadlineExceeded)):
		return lost(ierr)
	case ierr == nil && (info.missing() || info.status == http.StatusUnauthorized): // the key guards generation, too
		return s.strange(ctx, "sglang", info)
	case s.asleep.Load():
		return seen(pb.InstanceState_INSTANCE_STATE_WARM, models, "memory released on request")
	case ierr != nil || !info.ok():
		return s.withoutModelList(info)
	case err != nil:
		return seen(pb.InstanceState_INSTANCE_STATE_READY, models, "%s; the engine is busy or hung: %v", info, err)
	}
	return seen(pb.InstanceState_INSTANCE_STATE_READY, models, "%s", cmp.Or(ready, info))
}

// model asks which weights are loaded; older releases call it otherwise.
func (s *sglang) model(ctx context.Context) (*answer, []*pb.ModelRef, error) {
	a, err := s.get(ctx, "/model_info")
	if err == nil && a.missing() {
		a, err = s.get(ctx, "/get_model_info")
	}
	if err != nil || !a.ok() {
		return a, nil, err
	}
	var info struct {
		Served    string `json:"served_model_name"`
		Path      string `json:"model_path"`
		Version   string `json:"weight_version"`
		Generates *bool  `json:"is_generation"`
	}
	if err := a.read(&info); err != nil {
		return nil, nil, err
	}
	s.embeds.Store(info.Generates != nil && !*info.Generates)
	info.Served = cmp.Or(info.Served, info.Path)
	if info.Version == "default" {
		info.Version = ""
	}
	return a, []*pb.ModelRef{{Name: info.Served, Version: info.Version}}, nil
}

func (s *sglang) Progress(ctx context.Context) (Progress, error) {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	p, err := s.progress(ctx, s.lacks, s.base+"/metrics", counters{
		steps: "sglang:realtime_tokens_total", running: "sglang:num_running_reqs", queued: "sglang:num_queue_reqs",
		// Ended, and given up by their clients.
		turnover: [2]string{"sglang:num_requests_total", "sglang:num_aborted_requests_total"},
		tokens:   [2]string{"sglang:generation_tokens_total", "sglang:prompt_tokens_total"}, coarse: true,
		completed: "sglang:num_requests_total",
		flag:      "start it with --enable-metrics", late: true,
	})
	if err != nil {
		return Progress{}, err
	}
	short, stop := context.WithTimeout(ctx, stepPatience)
	defer stop()
	now, err := s.loads(short)
	p.Engines = withRequests(p.Engines, now.Engines)
	switch {
	case err == nil:
		p.Running = now.Running
		p.Queued = now.Queued
		s.known.Store(&now)
	case short.Err() != nil: // the scheduler is in a step, or hangs, with the requests that it had
		if known := s.known.Load(); known != nil {
			p.Running = known.Running
			p.Queued = known.Queued
		}
		p.Running = max(p.Running, 1)
		p.InStep = true
	}
	return p, nil
}

// withRequests returns the engines that have counters, with the requests that their schedulers
// report. Without those it returns nil, because the gauges lag too much.
func withRequests(counted, reported *evidence.Engines) *evidence.Engines {
	if counted == nil || reported == nil {
		return nil
	}
	for name, engine := range *counted {
		engine.Requests = (*reported)[name].Requests
		(*counted)[name] = engine
	}
	return counted
}

// loads asks the scheduler for its requests.
func (s *sglang) loads(ctx context.Context) (Progress, error) {
	a, err := s.get(ctx, "/v1/loads?include=core")
	switch {
	case err != nil:
		return Progress{}, err
	case a.missing():
		return Progress{}, s.no("does not report exact request counts: use a release that has /v1/loads")
	case !a.ok():
		return Progress{}, a.err()
	}
	var list struct {
		Loads []struct {
			Rank    int    `json:"dp_rank"`
			Running uint32 `json:"num_running_reqs"`
			Waiting uint32 `json:"num_waiting_reqs"`
		} `json:"loads"`
	}
	if err := a.read(&list); err != nil {
		return Progress{}, err
	}
	if len(list.Loads) == 0 {
		return Progress{}, fmt.Errorf("%w: %s lists no scheduler", hastate.ErrPrecondition, a.asked)
	}
	p := Progress{Engines: &evidence.Engines{}}
	for _, l := range list.Loads {
		(*p.Engines)[strconv.Itoa(l.Rank)] = evidence.Engine{Requests: l.Running + l.Waiting}
		p.Running += l.Running
		p.Queued += l.Waiting
	}
	return p, nil
}

func (s *sglang) Canary(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if s.embeds.Load() {
		return s.Nudge(ctx)
	}
	err := canaryResult(s.post(ctx, "/generate", map[string]any{
		"text": "a", "sampling_params": map[string]any{"max_new_tokens": 1, "temperature": 0},
	}))
	if errors.Is(err, ErrUnsupported) {
		return s.Nudge(ctx)
	}
	return err
}

// Nudge has the server check itself.
func (s *sglang) Nudge(ctx context.Context) error {
	a, err := s.get(ctx, "/health_generate")
	if err == nil && a.ok() && s.blocked.Load() != nil {
		// Any message of the scheduler passes that check, such as its reply to a router's
		// /server_info. The check has also made the server ready again, unless it is paused.
		a, err = s.get(ctx, "/ready")
	}
	if err == nil && a.status == http.StatusServiceUnavailable {
		// The server's own timeout has expired, as it may in a long prefill.
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, a.err())
	}
	return canaryResult(a, err)
}

func (s *sglang) Load(ctx context.Context, model *pb.ModelRef) error {
	return s.serves(ctx, s.lacks, "sglang", model)
}

func (s *sglang) Sleep(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if err := s.saves(ctx); err != nil {
		return err
	}
	if err := s.Silence(ctx); err != nil {
		return err
	}
	err := s.order(ctx, "/release_memory_occupation", map[string]any{})
	// After a timeout the server still carries out the request.
	s.asleep.Store(err == nil || ctx.Err() != nil)
	return err
}

// saves asks whether the server can release memory: without the flag it says yes and does nothing.
func (s *sglang) saves(ctx context.Context) error {
	a, err := s.get(ctx, "/server_info")
	if err == nil && a.missing() {
		a, err = s.get(ctx, "/get_server_info")
	}
	if err != nil {
		return err
	}
	var info struct {
		Saver  *bool `json:"enable_memory_saver"`
		Backup bool  `json:"enable_weights_cpu_backup"`
	}
	if !a.ok() {
		return a.err()
	}
	if err := a.read(&info); err != nil {
		return err
	}
	if info.Saver == nil || !*info.Saver {
		return s.no("cannot release its memory: start it with --enable-memory-saver")
	}
	if !info.Backup {
		return s.no("would lose its weights when it releases its memory: start it with --enable-weights-cpu-backup")
	}
	// This read needs the same access as the release, and changes nothing.
	return s.permitted("release its memory")(s.get(ctx, "/hicache/storage-backend"))
}

// permitted turns the refusal of an administrative request into advice. Any other response passes.
func (s *sglang) permitted(action string) func(*answer, error) error {
	return func(a *answer, err error) error {
		switch {
		case err != nil:
			return err
		case a.status == http.StatusForbidden:
			return s.no("refuses to %s without an admin key: "+
				"start it with --admin-api-key, and put that key into the instance's api_key_file",
				action)
		case a.locked():
			return s.no("refuses to %s without its admin key: "+
				"put the value of --admin-api-key into the instance's api_key_file",
				action)
		}
		return nil
	}
}

func (s *sglang) Wake(ctx context.Context) error {
	if !s.asleep.Load() {
		return nil
	}
	if err := s.order(ctx, "/resume_memory_occupation", map[string]any{}); err != nil {
		return err
	}
	s.asleep.Store(false)
	return nil
}

func (s *sglang) order(ctx context.Context, path string, body any) error {
	a, err := s.post(ctx, path, body)
	if err != nil {
		return err
	}
	if a.missing() {
		return s.no("does not support %s", a.asked)
	}
	if !a.ok() {
		return a.err()
	}
	return nil
}

func (s *sglang) Silence(ctx context.Context) error {
	ctx, cancel := s.bound(ctx)
	defer cancel()
	if s.asleep.Load() {
		return nil // it had no work when it fell asleep, and can have none since
	}
	err := silence(ctx, func(ctx context.Context) error {
		return s.order(ctx, "/abort_request", map[string]any{"rid": "", "abort_all": true})
	}, s.loads)
	if err != nil {
		return fmt.Errorf("abort SGLang's requests: %w", err)
	}
	return nil
}

func (s *sglang) abilities() []ability {
	return []ability{
		{"sleep", "the server can release its memory", s.saves},
		{"silence", "the server can abort requests, and reports exact request counts", func(ctx context.Context) error {
			if _, err := s.loads(ctx); err != nil {
				return err
			}
			return s.permitted("abort requests")(s.post(ctx, "/abort_request", map[string]any{
				"rid": "hastate-no-such-request",
			}))
		}},
	}
}
