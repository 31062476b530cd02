// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// The values of Fault.Hang.
const (
	// HangEngine: the engine does no step any more; what answers for it goes on as in the
	// real server.
	HangEngine = "engine"
	// HangAll: no request is answered.
	HangAll = "all"
)

// The values of Fault.Metrics.
const (
	// MetricsEndless: a page that never ends.
	MetricsEndless = "endless"
	// MetricsGarbage: a page that is none.
	MetricsGarbage = "garbage"
	// MetricsMissing: 404, as if they had not been enabled.
	MetricsMissing = "missing"
)

// Fault is how the engine behaves. All of it can be changed at any time, with SetFault or
// POST /fault on the control port; there, what is left out stays as it is.
type Fault struct {
	// Latency is added to every answer.
	Latency Duration `json:"latency"`
	// PrefillPerToken is the time to read one token of a prompt.
	PrefillPerToken Duration `json:"prefill_per_token"`
	// TokensPerSecond of each request; 0: as fast as it can.
	TokensPerSecond float64 `json:"tokens_per_second"`
	// Saturated: others fill all slots and the queue, and the engine works for them. Where the
	// real server has no bound on its queue, new requests wait.
	Saturated bool `json:"saturated"`
	// Hang is empty, HangEngine or HangAll.
	Hang string `json:"hang"`
	// Crash ends the process at once, without a word to anybody.
	Crash bool `json:"crash,omitempty"`
	// Dead: the engine's process is gone and the one that answers for it is left.
	Dead bool `json:"dead"`
	// Sleep: the model's memory has been given back, as after the server's own sleep call.
	Sleep bool `json:"sleep"`
	// LoadTime is how long it takes to load a model.
	LoadTime Duration `json:"load_time"`
	// LoadFails: no model can be loaded.
	LoadFails bool `json:"load_fails"`
	// Broken is a model that loads well and then fails each request, a canary first of all; "*":
	// each model.
	Broken string `json:"broken"`
	// Digest is shown in place of each model's own, where the server shows one.
	Digest string `json:"digest"`
	// Metrics is empty, MetricsEndless, MetricsGarbage or MetricsMissing.
	Metrics string `json:"metrics"`
}

// faults are the keys of a Fault in JSON, for people.
var faults = []struct{ key, does string }{
	{"latency", `"1.5s", added to every answer`},
	{"prefill_per_token", `"1ms", to read one token of a prompt`},
	{"tokens_per_second", `50, of each request; 0: as fast as it can`},
	{"saturated", `true: others fill all slots and the queue`},
	{
		"hang",
		`"engine": the engine does nothing any more, and its API answers as in the real server; "all": nothing answers`,
	},
	{"crash", `true: the process ends at once`},
	{"dead", `true: the engine's process is gone, and the one that answers for it is left`},
	{"sleep", `true: the model's memory was given back`},
	{"load_time", `"30s", to load a model`},
	{"load_fails", `true: no model can be loaded`},
	{"broken", `"fake-1b": a model that fails each request; "*": each model`},
	{"digest", `"sha256:...", shown in place of the model's own`},
	{"metrics", `"endless", "garbage" or "missing": its page of metrics`},
}

// change reads the keys that a JSON object has; one that is not known is an error that names all.
func (f *Fault) change(body []byte) error {
	var given map[string]json.RawMessage
	if err := json.Unmarshal(body, &given); err != nil {
		return fmt.Errorf("the body is not a JSON object such as {\"hang\": \"engine\"}: %w", err)
	}
	known := make([]string, len(faults))
	for i, fault := range faults {
		known[i] = fault.key
	}
	for _, key := range slices.Sorted(maps.Keys(given)) {
		if !slices.Contains(known, key) {
			return fmt.Errorf("fault %q is not known: use %s", key, strings.Join(known, ", "))
		}
	}
	return json.Unmarshal(body, f)
}

// Validate says what is wrong.
func (f Fault) Validate() error {
	switch {
	case f.Hang != "" && f.Hang != HangEngine && f.Hang != HangAll:
		return fmt.Errorf("hang %q must be empty, %s or %s", f.Hang, HangEngine, HangAll)
	case f.Metrics != "" && f.Metrics != MetricsEndless && f.Metrics != MetricsGarbage && f.Metrics != MetricsMissing:
		return fmt.Errorf("metrics %q must be empty, %s, %s or %s",
			f.Metrics, MetricsEndless, MetricsGarbage, MetricsMissing)
	case f.Latency < 0 || f.PrefillPerToken < 0 || f.LoadTime < 0 || f.TokensPerSecond < 0:
		return fmt.Errorf("times and rates must not be negative")
	}
	return nil
}

// breaks says whether requests to a model fail.
func (f Fault) breaks(model string) bool {
	return f.Broken == "*" || f.Broken != "" && f.Broken == model
}

// Duration is written as "1.5s" in JSON.
type Duration time.Duration

// MarshalJSON writes it as people do.
func (d Duration) MarshalJSON() ([]byte, error) { return json.Marshal(time.Duration(d).String()) }

// UnmarshalJSON reads "1.5s".
func (d *Duration) UnmarshalJSON(b []byte) error {
	var text string
	if err := json.Unmarshal(b, &text); err != nil {
		return fmt.Errorf("a duration is a string such as \"1.5s\": %w", err)
	}
	v, err := time.ParseDuration(text)
	*d = Duration(v)
	return err
}
