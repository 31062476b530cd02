// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"encoding/json"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// mistralPrefix begins the names of the weights in Mistral's own layout.
const mistralPrefix = "consolidated"

var (
	// additionFlags name files that change what the model computes.
	additionFlags = []string{"--lora", "--mmproj"}
	// weightExtensions are those of the single files that are taken for weights. TensorRT's are not
	// among them: each GPU builds other bytes from the same weights.
	weightExtensions = []string{
		".safetensors", ".bin", ".pt", ".pth", ".ckpt", ".onnx", ".pkl", ".pickle", ".joblib", ".h5", ".keras",
		".pb", ".tflite", ".npz",
	}
	// checkpoints are the files of a Hugging Face directory, in the order in which servers prefer them.
	checkpoints = []string{
		"model.safetensors.index.json", "model.safetensors", "pytorch_model.bin.index.json", "pytorch_model.bin",
	}
	// snapshot matches a directory in the hub's cache, and captures the repository's name.
	snapshot = regexp.MustCompile(`/models--(?:[^/]+?--)?([^/]+)/snapshots/[^/]+/?$`)
)

// Server is a model server's process, as far as it determines which files are loaded.
type Server struct {
	// Kind is the name of its preset.
	Kind    string
	Command []string
	// Environ has NAME=VALUE. The last value of a name counts.
	Environ []string
	// HostPath translates one of the server's paths into this process's, or returns "".
	HostPath func(path string) string
}

// Sources returns the words of a command that may be its model: a path, or a repository of the hub.
func Sources(command []string) []string { return valuesOf(command, modelFlags) }

// ModelPaths returns those of the Sources that are absolute paths.
func ModelPaths(command []string) []string {
	return slices.DeleteFunc(Sources(command), func(source string) bool { return !path.IsAbs(source) })
}

// Repository returns the directory from which a Triton loads all its models, or "".
func Repository(command []string) string {
	return cmp.Or(valuesOf(command, []string{"--model-repository", "--model-store"})...)
}

// Additions returns the paths of the further weights that a command applies to its model.
func Additions(command []string) (paths []string) {
	for _, value := range valuesOf(command, additionFlags) {
		paths = append(paths, strings.Split(value, ",")...)
	}
	return paths
}

// Name returns what a command calls the weights at a source. It is the same in every directory, and for
// every download of a repository.
func Name(source string, command []string) string {
	name := path.Base(source)
	if match := snapshot.FindStringSubmatch(source); match != nil {
		name = match[1]
	}
	if revision := revisionOf(command); revision != "main" {
		name += "@" + revision
	}
	for _, addition := range Additions(command) {
		name += "+" + path.Base(addition)
	}
	return name
}

func revisionOf(command []string) string {
	return cmp.Or(append(valuesOf(command, []string{"--revision"}), "main")...)
}

// Files returns the files that the server reads for a source, or none if they cannot be found.
func (s Server) Files(source string) []string {
	location := s.HostPath(source)
	info, err := os.Stat(location)
	switch {
	case err != nil && !path.IsAbs(source):
		cache := cmp.Or(append(valuesOf(s.Command, []string{"--download-dir"}), s.hubCache())...)
		return s.directoryFiles(s.hubSnapshot(cache, source, revisionOf(s.Command)))
	case err != nil:
		return nil
	case info.IsDir():
		return s.directoryFiles(location)
	case info.Mode().IsRegular() && (slices.Contains(weightExtensions, path.Ext(source)) || isGGUF(location)):
		files, _ := weights(location) // all shards
		return files
	}
	return nil
}

// directoryFiles returns the weights in a Hugging Face directory. It leaves out what a server would not
// load, such as an optimizer's state or the shards of an earlier download.
func (s Server) directoryFiles(dir string) []string {
	if dir == "" {
		return nil
	}
	mistral, _ := list(dir, mistralPrefix, ".safetensors")
	loadFormat := cmp.Or(s.flags().value("--load-format"), "auto")
	if len(mistral) > 0 && s.Kind == "vllm" && (loadFormat == "auto" || loadFormat == "mistral") {
		return mistral
	}

	for _, name := range checkpoints {
		file := filepath.Join(dir, name)
		if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
			continue
		}
		if filepath.Ext(name) == ".json" {
			return indexedFiles(file)
		}
		return []string{file}
	}
	if len(mistral) == 0 && (s.Kind == "vllm" || s.Kind == "sglang") {
		files, _ := list(dir, "", ".safetensors") // without an index, they load all
		return files
	}
	return mistral
}

// indexedFiles returns the shards that an index lists.
func indexedFiles(indexFile string) (files []string) {
	var index struct {
		Shards map[string]string `json:"weight_map"`
	}
	data, err := os.ReadFile(indexFile)
	if err != nil || json.Unmarshal(data, &index) != nil {
		return nil
	}
	for _, name := range slices.Compact(slices.Sorted(maps.Values(index.Shards))) {
		files = append(files, filepath.Join(filepath.Dir(indexFile), name))
	}
	return files
}

// hubSnapshot returns the directory in one of the server's caches that has a repository's revision, or "".
func (s Server) hubSnapshot(cache, repository, revision string) string {
	dir := s.HostPath(path.Join(cache, "models--"+strings.ReplaceAll(repository, "/", "--")))
	if dir == "" {
		return ""
	}
	commit := revision
	if ref, err := os.ReadFile(filepath.Join(dir, "refs", commit)); err == nil { // it is a branch or a tag
		commit = strings.TrimSpace(string(ref))
	}
	return filepath.Join(dir, "snapshots", commit)
}

// hubCache returns the directory to which the server downloads, by the rules of huggingface_hub. Only the
// weights can have another one.
func (s Server) hubCache() string {
	cache := cmp.Or(s.variable("XDG_CACHE_HOME"), path.Join(s.variable("HOME"), ".cache"))
	home := cmp.Or(s.variable("HF_HOME"), path.Join(cache, "huggingface"))
	return cmp.Or(s.variable("HF_HUB_CACHE"), s.variable("HUGGINGFACE_HUB_CACHE"), path.Join(home, "hub"))
}

func (s Server) variable(name string) string {
	for _, setting := range slices.Backward(s.Environ) {
		if value, ok := strings.CutPrefix(setting, name+"="); ok {
			return value
		}
	}
	return ""
}
