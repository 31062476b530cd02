// SPDX-License-Identifier: Apache-2.0

// Package weights finds a model's files in the command of its server, computes their digest,
// and says whether two servers have the same weights. Package watcher finds out what a server has
// loaded.
package weights

import (
	"path"
	"regexp"
	"slices"
	"strings"
)

var (
	// modelFlags name the model itself.
	modelFlags = []string{"serve", "-m", "--model", "--model-path", "--model-id"}
	// otherFlags name further files that the server reads at its start.
	otherFlags = []string{"--model-repository", "--model-store", "--mmproj", "--tokenizer", "--chat-template-file"}
	// With one of downloadFlags, llama.cpp's --model is where it saves the model.
	downloadFlags = []string{"-mu", "--model-url", "-hf", "--hf-repo"}

	// placeholder matches what a node replaces with a model's version.
	placeholder = regexp.MustCompile(`\{(?:name|version|digest)\}`)
	// hubName matches a repository such as Qwen/Qwen3-8B.
	hubName = regexp.MustCompile(`^\w[\w.-]*/\w[\w.:-]*$`)
	// serverProgram matches a command whose arguments go straight to a model server.
	serverProgram = regexp.MustCompile(
		`^(?:vllm|sglang|llama-server|ollama|tritonserver|text-generation-launcher|` +
			`python[\d.]* -m (?:vllm|sglang)\S*)(?: |$)`)
)

// valuesOf returns what a command gives to any of the flags.
func valuesOf(command, flags []string) (values []string) {
	for i, word := range command {
		flag, value, joined := strings.Cut(word, "=")
		if !joined && i+1 < len(command) {
			value = command[i+1]
		}
		if slices.Contains(flags, flag) {
			values = append(values, value)
		}
	}
	return values
}

// Paths returns the files and directories that must exist for a server to start. It leaves out
// those with a placeholder.
func Paths(command []string) []string {
	return slices.DeleteFunc(PathPatterns(command), placeholder.MatchString)
}

// PathPatterns is Paths, including those with a placeholder.
func PathPatterns(command []string) (paths []string) {
	if len(valuesOf(command, downloadFlags)) > 0 {
		return nil
	}
	for _, value := range valuesOf(command, slices.Concat(modelFlags, otherFlags)) {
		if path.IsAbs(value) {
			paths = append(paths, path.Clean(value))
		}
	}
	return paths
}

// Download returns the model that a server would fetch from a hub if it is not in its cache, or "".
func Download(command []string) string {
	if sources := valuesOf(command, downloadFlags); len(sources) > 0 {
		source, _, _ := strings.Cut(sources[0], "?") // a URL may have a token
		return source
	}
	for _, value := range valuesOf(command, modelFlags) {
		if hubName.MatchString(value) {
			return value
		}
	}
	return ""
}

// ReadDirectly reports whether a program, with its arguments, is a known server. Anything else may
// be a wrapper, which downloads a path first or means one in a container.
func ReadDirectly(program []string) bool {
	return len(program) > 0 && serverProgram.MatchString(path.Base(program[0])+" "+strings.Join(program[1:], " "))
}
