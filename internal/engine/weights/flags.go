// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"strings"

	"go.yaml.in/yaml/v3"
)

// llamaVariables are the flags that llama.cpp also takes from its environment.
var llamaVariables = map[string]string{
	"LLAMA_ARG_CHAT_TEMPLATE":      "--chat-template",
	"LLAMA_ARG_CHAT_TEMPLATE_FILE": "--chat-template-file",
	"LLAMA_ARG_MMPROJ":             "-mm",
}

// flags has the words that follow each flag of a server, up to the next flag.
type flags map[string][]string

// flags returns those of the command, and those that it takes from variables or from the file of --config.
func (s Server) flags() flags {
	given := flags{}
	current := ""
	for _, word := range s.Command {
		if !strings.HasPrefix(word, "-") {
			given[current] = append(given[current], word)
			continue
		}
		name, value, joined := strings.Cut(word, "=")
		current = strings.ReplaceAll(name, "_", "-") // vLLM accepts both
		given[current] = append([]string{}, given[current]...)
		if joined {
			given[current] = append(given[current], value)
		}
	}

	for variable, flag := range llamaVariables {
		if value := s.variable(variable); value != "" {
			given.setDefault(flag, value)
		}
	}
	if file := given.value("--config"); file != "" {
		var settings map[string]any
		text, _ := readSmall(s.HostPath(file))
		_ = yaml.Unmarshal(text, &settings) // another server's file may have any format
		for key, value := range settings {
			given.setDefault("--"+strings.ReplaceAll(key, "_", "-"), value)
		}
	}
	return given
}

// setDefault gives a flag a text, a list of them, or true, unless it is set.
func (f flags) setDefault(flag string, value any) {
	if f.has(flag) || value == false {
		return
	}
	items, isList := value.([]any)
	if !isList {
		items = []any{value}
	}
	f[flag] = []string{}
	for _, item := range items {
		if text, isText := item.(string); isText {
			f[flag] = append(f[flag], text)
		}
	}
}

func (f flags) has(names ...string) bool {
	for _, name := range names {
		if f[name] != nil {
			return true
		}
	}
	return false
}

// value returns the first word after any of the flags, or "".
func (f flags) value(names ...string) string {
	for _, name := range names {
		if len(f[name]) > 0 {
			return f[name][0]
		}
	}
	return ""
}
