// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"strconv"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// What every node of TestServing is told of its engine.
const (
	// stallDecode and stallPrefill are for how long an engine with work may stand still; a long
	// prompt takes the time between them, longPrompt.
	stallDecode, longPrompt, stallPrefill = 1200 * time.Millisecond, 2 * time.Second, 3500 * time.Millisecond
	// canaryEvery, stallIdle and canaries are for one without. Some servers are asked blindly: what
	// they are asked may have to wait for a long prompt, and for a wave.
	canaryEvery, stallIdle, canaries, wave = time.Second, 2500 * time.Millisecond, 2, 1500 * time.Millisecond
	// byCanary is after what time at the latest canaries have found that an engine hangs: see
	// package tracker.
	byCanary = canaryEvery + canaries*stallIdle + stallIdle/4
	// interval and timeout are those of looks, and byLook after what time a server is DOWN that
	// answers none.
	interval, timeout = 100 * time.Millisecond, time.Second
	byLook            = adapter.DefaultFailAfter * (interval + timeout)
	// detour is what a failover may take besides.
	detour = time.Second
)

const (
	ready = pb.InstanceState_INSTANCE_STATE_READY
	warm  = pb.InstanceState_INSTANCE_STATE_WARM
	live  = pb.InstanceState_INSTANCE_STATE_LIVE
)

type object = map[string]any

// dialect is a preset under test.
type dialect struct {
	preset string
	// plays is what the fake engine plays, if not the preset's own server, and with are more of its
	// settings.
	plays string
	with  []string
	// node are more settings of the node.
	node []string
	// aside: its counters are on a port of their own, whose URL the node is told.
	aside bool
	// path and body ask for a text of so many tokens after a prompt; some servers know no limit.
	path string
	body func(prompt string, limit int) object
	// hang is after what time at the latest it is found that the engine hangs over a request, idle
	// without one. 0: nothing shows it.
	hang, idle time.Duration
	// shows: it shows that a prompt is read on, however long that takes.
	shows bool
	// waits: it is asked blindly, and canaries wait behind others without a limit.
	waits bool
	// doze is a call that gives the model's memory back; empty: the engine does that by itself, if
	// ever. asleep is how it stands then; unspecified: it cannot.
	doze   string
	dozing object
	asleep pb.InstanceState
	// cold: it has no model in memory until it is asked for one.
	cold bool
}

// ollamaModel is a name as Ollama writes it.
const ollamaModel = "fake-1b:latest"

func completion(prompt string, limit int) object {
	return object{"prompt": prompt, "max_tokens": limit, "stream": true, "temperature": 0}
}

func generate(prompt string, limit int) object {
	return object{"text_input": prompt, "parameters": object{"max_tokens": limit, "temperature": 0}}
}

func ollamaGenerate(prompt string, limit int) object {
	return object{"model": ollamaModel, "prompt": prompt, "options": object{"num_predict": limit, "temperature": 0}}
}

func infer(prompt string, _ int) object {
	return object{
		"inputs": []object{{"name": "text_input", "shape": []int{1}, "datatype": "BYTES", "data": []string{prompt}}},
	}
}

var (
	completions = "/v1/completions"
	inferring   = "/v2/models/fake-1b/infer"
	unloading   = "/v2/repository/models/fake-1b/unload"
	blindly     = []string{"--instance-canary-blind"}
)

// dialects are in the order of 'hactl preset list'.
var dialects = []dialect{
	{
		preset: "vllm", with: []string{"-options", "enable-sleep-mode"}, path: completions, body: completion,
		hang: stallDecode, idle: byCanary, shows: true, doze: "/sleep?level=1", asleep: warm,
	},
	{ // nothing tells that it sleeps
		// Its health check gives up after 20 s, twice as long as a canary may take by default: in
		// the same proportion here.
		preset: "sglang",
		with:   []string{"-options", "enable-metrics,enable-memory-saver", "-hurry", "4"},
		path:   completions,
		body:   completion,
		hang:   stallDecode,
		idle:   byCanary,
		doze:   "/release_memory_occupation",
		dozing: object{},
		asleep: ready,
	},
	{ // as with the vLLM backend; it shows only the requests that wait
		preset: "triton",
		with:   []string{"-options", "explicit,decoupled"},
		aside:  true,
		path:   "/v2/models/fake-1b/generate_stream",
		body:   generate,
		hang:   byCanary,
		idle:   byCanary,
		doze:   unloading,
		asleep: live,
	},
	{preset: "tgi", path: completions, body: completion, hang: stallDecode, idle: byCanary},
	{ // it shows no turnover, and sleeps by itself
		preset: "llamacpp", with: []string{"-options", "metrics"}, path: completions, body: completion,
		hang: stallPrefill, idle: stallPrefill, asleep: warm,
	},
	// It counts nothing; its queue has a bound; a process of its own that hangs without a request
	// is replaced by itself.
	{
		preset: "ollama",
		with:   []string{"-models", ollamaModel},
		node:   append(blindly, "--instance-model", ollamaModel),
		path:   "/api/generate",
		body:   ollamaGenerate,
		hang:   byCanary,
		doze:   "/api/generate",
		dozing: object{"model": ollamaModel, "keep_alive": 0},
		asleep: live,
		cold:   true,
	},
	{
		preset: "mlserver",
		aside:  true,
		path:   inferring,
		body:   infer,
		hang:   stallPrefill,
		idle:   byCanary,
		doze:   unloading,
		asleep: live,
	},
	{preset: "torchserve", path: "/predictions/fake-1b", body: infer}, // it has no canary either
	{preset: "rayserve", aside: true, path: completions, body: completion, hang: stallPrefill},
	{
		preset: "oip",
		node:   append(blindly, "--instance-model", "fake-1b"),
		path:   inferring,
		body:   infer,
		hang:   byCanary,
		idle:   byCanary,
		waits:  true,
	},
	{preset: "openai", node: blindly, path: completions, body: completion, hang: byCanary, idle: byCanary, waits: true},
	{ // of a mere health URL nothing is known but the answer
		preset: adapter.KindHTTP,
		plays:  "vllm",
		with:   []string{"-options", "enable-sleep-mode"},
		path:   completions,
		body:   completion,
		doze:   "/sleep?level=1",
		asleep: ready,
	},
}

// arguments are those of 'hanode run': how the engine is watched, and the engine itself.
func (d dialect) arguments(api, control, metrics, management string) []string {
	target := "http://" + api
	if d.preset == adapter.KindHTTP {
		target += "/health"
	}
	args := []string{
		"--instance-kind", d.preset, "--instance-target", target, "--instance-address", api,
		"--instance-interval", interval.String(), "--instance-timeout", timeout.String(),
	}
	if d.preset != adapter.KindHTTP {
		args = append(args,
			"--instance-stall-decode", stallDecode.String(), "--instance-stall-prefill", stallPrefill.String(),
			"--instance-stall-idle", stallIdle.String(), "--instance-canary-interval", canaryEvery.String(),
			"--instance-canary-failures", strconv.Itoa(canaries))
	}
	if d.aside {
		args = append(args, "--instance-metrics", "http://"+metrics+"/metrics")
	}
	args = append(args, d.node...)
	plays := d.plays
	if plays == "" {
		plays = d.preset
	}
	args = append(
		args,
		"--",
		enginePath,
		"-dialect",
		plays,
		"-http",
		api,
		"-control",
		control,
		"-metrics",
		metrics,
		"-management",
		management,
		"-prefill-per-token",
		"0",
		"-hurry",
		"20",
	)
	return append(args, d.with...)
}
