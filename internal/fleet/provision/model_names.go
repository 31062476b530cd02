// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/kinds"
)

// routeNames returns the names under which clients request a model, and the name that its servers
// get. Without names, the default group takes every request and passes the client's name on.
func (m Model) routeNames(group string) (names []string, served string) {
	names = m.Names
	if len(names) == 0 && group == hastate.DefaultGroup {
		return []string{"*"}, ""
	}
	if len(names) == 0 {
		names = []string{group}
	}
	if kinds.Of(m.Preset).Swaps(m.Model) {
		return names, ""
	}
	// A server of the operator's own gets its requests unchanged, unless model is set.
	if m.isOwn() {
		return names, m.Model
	}
	// The servers' name is the one that the operator has set, or else one that init chooses.
	candidates := append(slices.Clone(names), group, group+"-base")
	return names, cmp.Or(m.Model, m.nameInCommand(), m.baseName(candidates))
}

// nameInCommand returns the first name that a model's command gives it, or "".
func (m Model) nameInCommand() string {
	nameFlags := kinds.Of(m.Preset).Init.NameFlags
	for i, word := range m.Command {
		flag, value, joined := strings.Cut(word, "=")
		if !joined && i+1 < len(m.Command) {
			value = m.Command[i+1]
		}
		if slices.Contains(nameFlags, strings.ReplaceAll(flag, "_", "-")) {
			name, _, _ := strings.Cut(value, ",")
			return name
		}
	}
	return ""
}

// baseName returns the first candidate that the server accepts as the name of its base model, or
// else the first one. A pattern or the name of a LoRA adapter does not qualify.
func (m Model) baseName(candidates []string) string {
	forbidden := "*" + kinds.Of(m.Preset).Init.NotInName
	adapters := m.adapters()
	for _, name := range candidates {
		if !strings.ContainsAny(name, forbidden) && !slices.Contains(adapters, name) {
			return name
		}
	}
	return candidates[0]
}

// adapterName matches the name in a value of vLLM's --lora-modules or SGLang's --lora-paths. Its
// first group is for NAME=PATH, and its second for JSON.
var adapterName = regexp.MustCompile(`^([^={]+)=|"(?:lora_)?name"\s*:\s*"([^"]+)"`)

// adapters returns the names of the LoRA adapters that a model's command loads.
func (m Model) adapters() (names []string) {
	// Those flags take all words up to the next flag.
	inList := false
	for _, word := range m.Command {
		value := word
		if strings.HasPrefix(word, "-") {
			var flag string
			flag, value, _ = strings.Cut(word, "=")
			flag = strings.ReplaceAll(flag, "_", "-")
			inList = flag == "--lora-modules" || flag == "--lora-paths"
		}
		if match := adapterName.FindStringSubmatch(value); inList && match != nil {
			names = append(names, cmp.Or(match[1], match[2]))
		}
	}
	return names
}
