// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A part is named as the operator has named it. Two commands that name different files therefore have
// no such part in common, and differ on purpose.

const (
	// chatTemplate is the part for whichever file of a Hugging Face directory has the template.
	chatTemplate = "chat template"
	// absent is the content of a part whose file does not exist.
	absent = "absent"
	// maxVisited bounds the search of a directory tree.
	maxVisited = 1024
)

var (
	// settingsFiles are read from a model's directory if they exist.
	settingsFiles = []string{
		"config.json", "params.json", "hf_quant_config.json", "quantize_config.json", "preprocessor_config.json",
		"processor_config.json", "video_preprocessor_config.json", "sentence_bert_config.json",
		"config_sentence_transformers.json", "adapter_config.json",
	}
	// tokenizerSettings are read from the tokenizer's directory if they exist.
	tokenizerSettings = []string{"tokenizer_config.json", "special_tokens_map.json", "added_tokens.json", "tekken.json"}
	// slowVocabularies count only where there is no tokenizer.json.
	slowVocabularies = []string{
		"tokenizer.model", "spiece.model", "spm.model", "sentencepiece.bpe.model", "tiktoken.model",
		"vocab.json", "vocab.txt", "merges.txt",
	}
	// remoteCode matches the Python files that Transformers imports from a model's directory.
	remoteCode = regexp.MustCompile(`^(?:modeling|configuration|tokenization|(?:\w+_)?processing)_\w+\.py$`)

	// templateFlags replace the model's own chat template.
	templateFlags = []string{"--chat-template", "--chat-template-file"}
	// textFlags name a text file that shapes the answers.
	textFlags = slices.Concat(templateFlags, []string{
		"--completion-template", "--grammar-file", "--json-schema-file", "-jf",
		"--tool-parser-plugin", "--reasoning-parser-plugin",
	})
	// llamaWeightFlags take FILE or FILE:SCALE, with commas between several. The files of additionFlags count
	// as the model's own.
	llamaWeightFlags = []string{"--lora-scaled", "--control-vector", "--control-vector-scaled", "-mm"}
	// adapterFlags take a list of PATH, NAME=PATH or JSON objects.
	adapterFlags = []string{"--lora-modules", "--lora-paths", "--lora-adapters"}
)

// Parts identifies the files besides the weights at source that decide the server's answers. It leaves out
// those that it cannot read, and those for which isLoaded says that the server may have another content.
func (s Server) Parts(ctx context.Context, source string, isLoaded func(path string) bool) Parts {
	r := &partReader{Server: s, ctx: ctx, given: s.flags(), isLoaded: isLoaded, contents: map[string]string{}}
	r.addModel(source)
	r.addFlags()
	return NewParts(r.contents)
}

// partReader collects the parts of one server.
type partReader struct {
	Server
	ctx      context.Context
	given    flags
	isLoaded func(path string) bool
	contents map[string]string
}

// add records a part that was read from some paths.
func (r *partReader) add(name, content string, from ...string) {
	for _, file := range from {
		if !r.isLoaded(file) {
			return
		}
	}
	r.contents[name] += content // two flags may name files in different directories alike
}

// addFile adds a file if it can be read.
func (r *partReader) addFile(name, file string) {
	if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() || r.ctx.Err() != nil {
		return
	}
	var content string
	var err error
	switch extension := filepath.Ext(file); {
	case extension == ".json":
		content, err = jsonDigest(file)
	case slices.Contains(weightExtensions, extension) || isExternalData(file) || isGGUF(file):
		content, err = Fingerprint(r.ctx, []string{file})
	case extension == ".model":
		content, _, err = Digest(r.ctx, file)
	default:
		var text []byte
		text, err = readSmall(file)
		content = plainText(string(text))
	}
	if err == nil {
		r.add(name, content, file)
	}
}

// addAbsence records that a directory lacks a file without which the server answers differently. The hub's
// cache proves nothing, because it has only what some program has asked for.
func (r *partReader) addAbsence(name, dir, file string) {
	_, err := os.Lstat(filepath.Join(dir, file))
	if errors.Is(err, fs.ErrNotExist) && !snapshot.MatchString(dir) {
		r.add(name, absent, dir)
	}
}

// addModel adds what belongs to the weights at a source.
func (r *partReader) addModel(source string) {
	files := r.Files(source)
	dir := r.directory(source, "--revision")
	switch {
	case len(files) > 0 && isGGUF(files[0]):
		r.addGGUF(files[0])
	case dir != "" && len(files) > 0:
		r.addHuggingFace(source, dir)
	case dir != "" && !r.reloadsModels():
		r.addTree("", dir)
	case len(files) > 0 && path.Ext(source) == ".onnx":
		r.addFile("external data", files[0]+".data")
		r.addFile("external data", files[0]+"_data")
	}
}

// reloadsModels reports whether the server is a Triton that loads files while it runs.
func (r *partReader) reloadsModels() bool {
	return cmp.Or(r.given.value("--model-control-mode"), "none") != "none"
}

// directory returns the directory at a source, or that of a repository in the hub's cache, or "".
func (r *partReader) directory(source string, revisionFlags ...string) string {
	if source == "" {
		return ""
	}
	dir := r.HostPath(source)
	if !isDirectory(dir) && !path.IsAbs(source) {
		dir = r.hubSnapshot(r.hubCache(), source, cmp.Or(r.given.value(revisionFlags...), "main"))
	}
	if !isDirectory(dir) {
		return ""
	}
	return dir
}

func (r *partReader) addGGUF(file string) {
	contents, err := ggufMetadata(file)
	if err != nil {
		return
	}
	if r.given.has(templateFlags...) {
		delete(contents, ggufTemplate)
	}
	for name, content := range contents {
		r.add(name, content, file)
	}
}

// addHuggingFace adds the files of a model's directory, or those that flags put in their place.
func (r *partReader) addHuggingFace(source, dir string) {
	for _, name := range settingsFiles {
		if name != "config.json" || !r.given.has("--hf-config-path") {
			r.addFile(name, filepath.Join(dir, name))
		}
	}
	r.addFromFlag("--hf-config-path", "config.json")

	const generation = "generation_config.json"
	usesDefaults := cmp.Or(r.given.value("--generation-config"), "auto") == "auto" &&
		r.given.value("--sampling-defaults") != "openai"
	if usesDefaults {
		r.addFile(generation, filepath.Join(dir, generation))
		r.addAbsence(generation, dir, generation)
	}
	r.addFromFlag("--generation-config", generation)

	r.addModules(dir)
	if r.given.has("--trust-remote-code") {
		r.addCode(r.directory(source, "--code-revision", "--revision"))
	}

	prefix := ""
	if other := r.given.value("--tokenizer", "--tokenizer-path"); other != "" && other != source {
		source = other
		prefix = path.Base(other) + "/"
	}
	if revision := r.given.value("--tokenizer-revision"); revision != "" {
		prefix += revision + "/"
	}
	if dir := r.directory(source, "--tokenizer-revision", "--revision"); dir != "" {
		r.addTokenizer(prefix, dir)
	}
}

// addFromFlag adds one file of the directory that a flag names.
func (r *partReader) addFromFlag(flag, name string) {
	source := r.given.value(flag)
	if dir := r.directory(source); dir != "" {
		r.addFile(path.Base(source)+"/"+name, filepath.Join(dir, name))
	}
}

// addModules adds the pooling and the further layers of a Sentence Transformers model.
func (r *partReader) addModules(dir string) {
	const list = "modules.json"
	r.addFile(list, filepath.Join(dir, list))
	r.addAbsence(list, dir, list)

	var modules []struct{ Path string }
	text, _ := readSmall(filepath.Join(dir, list))
	_ = json.Unmarshal(text, &modules) // most models have no such list
	for _, module := range modules {
		if filepath.IsLocal(module.Path) && module.Path != "." {
			r.addFile(module.Path+"/config.json", filepath.Join(dir, module.Path, "config.json"))
			r.addTree(module.Path+"/", filepath.Join(dir, module.Path))
		}
	}
}

func (r *partReader) addCode(dir string) {
	entries, _ := os.ReadDir(dir) // a directory that cannot be read has no parts
	for _, entry := range entries {
		if remoteCode.MatchString(entry.Name()) {
			r.addFile(entry.Name(), filepath.Join(dir, entry.Name()))
		}
	}
}

func (r *partReader) addTokenizer(prefix, dir string) {
	vocabularies := []string{"tokenizer.json"}
	if _, err := os.Stat(filepath.Join(dir, vocabularies[0])); err != nil {
		vocabularies = slowVocabularies
	}
	for _, name := range slices.Concat(tokenizerSettings, vocabularies) {
		r.addFile(prefix+name, filepath.Join(dir, name))
	}
	if !r.given.has(templateFlags...) {
		r.addTemplate(prefix+chatTemplate, dir)
	}
}

// addTemplate adds a directory's chat template, from the first of the files that can have it.
func (r *partReader) addTemplate(name, dir string) {
	const ownFile = "chat_template.jinja"
	if text, err := readSmall(filepath.Join(dir, ownFile)); err == nil {
		r.add(name, plainText(string(text)), filepath.Join(dir, ownFile))
		return
	}

	hasTokenizer := false
	for _, file := range []string{"tokenizer_config.json", "chat_template.json"} {
		var settings struct {
			// Template is a text, or a list of named ones.
			Template any `json:"chat_template"`
		}
		text, err := readSmall(filepath.Join(dir, file))
		if err != nil || json.Unmarshal(text, &settings) != nil {
			continue
		}
		hasTokenizer = true
		if settings.Template != nil {
			r.add(name, defaultTemplate(settings.Template), filepath.Join(dir, file), dir)
			return
		}
	}
	if hasTokenizer {
		r.addAbsence(name, dir, ownFile)
	}
}

// defaultTemplate returns a template's text, or in a list that of the one which chat_template.jinja would have.
func defaultTemplate(template any) string {
	list, _ := template.([]any)
	for _, item := range list {
		if named, _ := item.(map[string]any); named["name"] == "default" {
			template = named["template"]
		}
	}
	text, _ := template.(string)
	return plainText(text)
}

// addTree adds the weights anywhere in a directory, such as Triton's repository.
func (r *partReader) addTree(prefix, dir string) {
	found := map[string]string{}
	visited := 0
	_ = fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		visited++
		switch {
		case err != nil || visited > maxVisited:
			return fs.SkipAll
		case entry.IsDir() && name != "." && entry.Name()[0] == '.':
			return fs.SkipDir
		case isModelFile(entry.Name()):
			found[name] = filepath.Join(dir, name)
		}
		return nil
	})
	names := slices.Sorted(maps.Keys(found))
	for _, name := range names[:min(len(names), maxParts)] {
		r.addFile(prefix+name, found[name])
	}
}

// isModelFile reports whether a file in a tree decides answers. Settings such as Triton's config.pbtxt do not
// count, because they also have each host's GPUs and batch sizes.
func isModelFile(name string) bool {
	isTrainingState := slices.Contains([]string{"training_args", "optimizer", "scheduler", "scaler"},
		strings.TrimSuffix(name, path.Ext(name)))
	isWeights := slices.Contains(weightExtensions, path.Ext(name)) || isExternalData(name)
	return isWeights && !isTrainingState || name == "model.py"
}

// addFlags adds the files that flags name.
func (r *partReader) addFlags() {
	addByName := func(file string) { r.addFile(path.Base(file), r.HostPath(file)) }
	for _, flag := range textFlags {
		if file := r.given.value(flag); file != "" {
			addByName(file) // a built-in or inline template is no file
		}
	}
	for _, flag := range llamaWeightFlags {
		for item := range strings.SplitSeq(strings.Join(r.given[flag], ","), ",") {
			file, _, _ := strings.Cut(item, ":")
			addByName(file)
		}
	}
	for _, flag := range adapterFlags {
		for _, item := range r.given[flag] {
			source := adapterSource(item)
			if dir := r.directory(source); dir != "" {
				r.addAdapter(Name(source, nil)+"/", dir)
			}
		}
	}
}

// addAdapter leaves out subdirectories, in which a trainer keeps its checkpoints.
func (r *partReader) addAdapter(prefix, dir string) {
	for _, name := range []string{"adapter_config.json", "adapter_model.safetensors", "adapter_model.bin"} {
		r.addFile(prefix+name, filepath.Join(dir, name))
	}
}

// adapterSource returns the path or repository in a word of adapterFlags.
func adapterSource(word string) string {
	var object struct {
		Path     string `json:"path"`
		LoRAPath string `json:"lora_path"`
	}
	if json.Unmarshal([]byte(word), &object) == nil {
		return cmp.Or(object.Path, object.LoRAPath)
	}
	name, source, _ := strings.Cut(word, "=")
	return cmp.Or(source, name)
}

// isExternalData reports whether a file has the tensors of a large ONNX model.
func isExternalData(name string) bool {
	return strings.HasSuffix(name, ".onnx.data") || strings.HasSuffix(name, ".onnx_data")
}

func isDirectory(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// readSmall returns at most maxSettings bytes of a regular file.
func readSmall(path string) ([]byte, error) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return nil, cmp.Or(err, fs.ErrInvalid) // a pipe would block
	}
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	return io.ReadAll(io.LimitReader(file, maxSettings))
}

// plainText removes what editors change by themselves, and Jinja ignores: the kind of line ends, and
// the last of them.
func plainText(text string) string {
	return strings.TrimSuffix(strings.ReplaceAll(text, "\r\n", "\n"), "\n")
}
