// SPDX-License-Identifier: Apache-2.0

package balance

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"github.com/tidwall/gjson"
)

// maxModelsBytes keeps a Report small. A longer list is left out, and refusals take its place.
const maxModelsBytes = 4 << 10

// Offer is what a server says that it can serve. Zero fields are unknown.
type Offer struct {
	// Models are its models and adapters, one on each line.
	Models string `json:"models,omitempty"`
	// Context is its largest context length, in tokens.
	Context int `json:"context,omitempty"`
	// Swaps is set if it loads and unloads its models as requests name them. Loaded then has those in
	// its memory, each followed by a newline.
	Swaps  bool   `json:"swaps,omitempty"`
	Loaded string `json:"loaded,omitempty"`
	// Variants has the models that share their weights with one of those, in the same form.
	Variants string `json:"variants,omitempty"`
}

// PlainName removes Ollama's default tag, which is optional.
func PlainName(model string) string { return strings.TrimSuffix(model, ":latest") }

// ReadOffer reads the response to GET /v1/models.
func ReadOffer(list []byte) (o Offer) {
	var names []string
	for _, model := range gjson.GetBytes(list, "data").ForEach {
		names = append(names, PlainName(model.Get("id").Str))
		o.Context = max(o.Context, int(model.Get("max_model_len").Int()), int(model.Get("meta.n_ctx").Int()))
	}
	slices.Sort(names)
	if len(strings.Join(names, "\n")) <= maxModelsBytes {
		o.Models = strings.Join(slices.Compact(names), "\n")
	}
	return o
}

// Lists reports whether the server is known to have a model.
func (o Offer) Lists(model string) bool {
	for name := range strings.SplitSeq(o.Models, "\n") {
		if name == PlainName(model) {
			return name != ""
		}
	}
	return false
}

// ListsSeveral reports whether the server lists more than one model, as it does with adapters.
func (o Offer) ListsSeveral() bool { return strings.Contains(o.Models, "\n") }

// Lacks reports whether the server lists its models, and this one is not among them.
func (o Offer) Lacks(model string) bool { return o.Models != "" && !o.Lists(model) }

// SetLoaded records that the server swaps its models, and has these in memory. variants is
// evidence.Memory.Variants.
func (o *Offer) SetLoaded(models []string, variants map[string]string) {
	o.Swaps = true
	o.Loaded = ""
	for _, model := range slices.Sorted(slices.Values(models)) {
		o.Loaded += PlainName(model) + "\n"
	}

	lines := ""
	o.Variants = ""
	for _, variant := range slices.Sorted(maps.Keys(variants)) {
		if o.HasLoaded(variants[variant]) && len(lines) < maxModelsBytes {
			lines += variant + "\n"
		}
	}
	o.Variants = lines
}

// HasLoaded reports whether a server that swaps its models has the weights of this one in memory.
func (o Offer) HasLoaded(model string) bool {
	return strings.Contains("\n"+o.Loaded+o.Variants, "\n"+PlainName(model)+"\n")
}

// Without returns the models that are not among the others.
func Without(models, others []string) []string {
	return slices.DeleteFunc(slices.Clone(models), func(model string) bool {
		return slices.ContainsFunc(others, func(other string) bool { return PlainName(other) == PlainName(model) })
	})
}

// OrderForSwap sorts servers of which one has to load a model: first by how few models they hold, and
// then by how few requests they run. Ties are random. With a fixed order, two models could displace each
// other at one server forever, while the other holds an unused one.
func OrderForSwap(servers []Server) {
	rand.Shuffle(len(servers), func(i, j int) { servers[i], servers[j] = servers[j], servers[i] })
	slices.SortStableFunc(servers, func(a, b Server) int {
		return cmp.Or(strings.Count(a.Loaded, "\n")-strings.Count(b.Loaded, "\n"), a.Running-b.Running)
	})
	Spill(servers)
}

// Differences describes the requests that at most half of the servers can serve.
func Differences(servers []Server) (lines []string) {
	const maxLines = 3
	describe := func(what string, lacks func(Server) bool) {
		var nodes []string
		for _, s := range servers {
			if !lacks(s) {
				nodes = append(nodes, s.Node)
			}
		}
		slices.Sort(nodes)
		if 2*len(nodes) <= len(servers) && len(nodes) > 0 && len(lines) < maxLines {
			lines = append(lines, fmt.Sprintf("%s on only %d of its %d servers (%s)",
				what, len(nodes), len(servers), strings.Join(nodes, ", ")))
		}
	}
	largest := 0
	models := map[string]bool{}
	for _, s := range servers {
		largest = max(largest, s.Context)
		for name := range strings.SplitSeq(s.Models, "\n") {
			models[name] = true
		}
	}
	delete(models, "")
	describe(fmt.Sprintf("a context length of %d",
		largest), func(s Server) bool { return s.Context > 0 && s.Context < largest })
	for _, name := range slices.Sorted(maps.Keys(models)) {
		describe(fmt.Sprintf("model %.100q", name), func(s Server) bool { return s.Lacks(name) })
	}
	return lines
}

// maxVersions is half of the conversations that Versions remembers.
const maxVersions = 1 << 15

// Versions remembers the model version to which conversations have moved in a rollout. It forgets
// the least recently served ones first, and is safe for concurrent use.
type Versions struct {
	mu     sync.Mutex
	recent map[Key]string
	older  map[Key]string
}

// Get returns a conversation's version, or "".
func (v *Versions) Get(conversation Key) string {
	v.mu.Lock()
	defer v.mu.Unlock()
	if version, ok := v.recent[conversation]; ok {
		return version
	}
	return v.older[conversation]
}

// Set records a conversation's version.
func (v *Versions) Set(conversation Key, version string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.recent == nil || len(v.recent) >= maxVersions {
		v.older = v.recent
		v.recent = map[Key]string{}
	}
	v.recent[conversation] = version
}
