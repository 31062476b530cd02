// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"maps"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/gguf"
)

// with returns a copy with some files replaced. An empty content removes one.
func (files tree) with(namesAndContents ...string) tree {
	files = maps.Clone(files)
	for i := 0; i < len(namesAndContents); i += 2 {
		files[namesAndContents[i]] = []byte(namesAndContents[i+1])
	}
	maps.DeleteFunc(files, func(_ string, content []byte) bool { return len(content) == 0 })
	return files
}

// model identifies a vLLM that has the files. The command begins with the source.
func (files tree) model(t *testing.T, command string) Model {
	t.Helper()
	words := strings.Fields(command)
	server := files.server(t, words...)
	server.Kind = "vllm"
	sum, _ := Fingerprint(t.Context(), server.Files(words[0])) // a tree has only parts
	return Model{Files: sum, Parts: server.Parts(t.Context(), words[0], func(string) bool { return true })}
}

var (
	baseWeights  = string(safetensorsFile("", head))
	tunedWeights = string(safetensorsFile("", tunedHead))

	// modelFiles has a model at /m, another as /m.gguf, and the files that flags can add to them.
	modelFiles = tree{}.with(
		"m/model.safetensors",
		baseWeights,
		"m/config.json",
		`{"rope_theta": 10000, "dtype": "bfloat16", "limit": [0, Infinity], "transformers_version": "5"}`,
		"m/generation_config.json",
		`{"temperature": 0.6}`,
		"m/tokenizer.json",
		`{"model": {"vocab": {"a": 0, "é": 1}, "merges": ["a b", "b c"]}}`,
		"m/tokenizer_config.json",
		`{"eos_token": "a"}`,
		"m/chat_template.jinja",
		"{{ one }}\n{{ two }}",
		"m/preprocessor_config.json",
		`{"size": 224}`,
		"m/modeling_own.py",
		"x = 1",
		"m/modules.json",
		`[{"path": ""}, {"path": "1_Pooling"}, {"path": "2_Dense"}]`,
		"m/1_Pooling/config.json",
		`{"mean": true}`,
		"m/2_Dense/model.safetensors",
		baseWeights,
		"sql/adapter_model.safetensors",
		baseWeights,
		"sql/adapter_config.json",
		`{"lora_alpha": 16, "target_modules": ["q", "k"]}`,
		"words/tokenizer.model",
		"\x00\x01",
		"tools.jinja",
		"{{ tools }}",
		"serve.yaml",
		"chat_template: /tools.jinja\nport: 1",
		"m.gguf",
		editedGGUF("general.url"),
		"style.gguf",
		string(gguf.Tiny(1)),
		"m.onnx",
		"graph",
		"m.onnx.data",
		"tensors",
		"repository/score/1/model.onnx",
		"graph",
		"repository/score/config.pbtxt",
		"gpus: [0]",
	)
)

// editedGGUF returns a model in which one key has another value.
func editedGGUF(key string) string {
	metadata := map[string]string{
		"general.name":            "m",
		"llama.rope.scaling.type": "none",
		"tokenizer.ggml.model":    "llama",
		"tokenizer.ggml.pre":      "default",
		"tokenizer.chat_template": "{{ one }}",
	}
	metadata[key] = "other"
	return string(ggufWithMetadata(metadata, head))
}

func TestParts_FindWhatChangesAnswers(t *testing.T) {
	otherGGUF := string(gguf.Tiny(2))
	for _, c := range []struct{ command, file, content, want string }{
		{"/m", "m/config.json", `{"rope_theta": 5, "dtype": "bfloat16", "limit": [0, Infinity]}`, "config.json"},
		{"/m", "m/generation_config.json", `{"temperature": 1}`, "generation_config.json"},
		{"/m", "m/generation_config.json", "", "generation_config.json"},
		{"/m", "m/tokenizer.json", `{"model": {"vocab": {"a": 1, "é": 0}, "merges": ["a b", "b c"]}}`, "tokenizer.json"},
		{"/m", "m/tokenizer.json", `{"model": {"vocab": {"a": 0, "é": 1}, "merges": ["b c", "a b"]}}`, "tokenizer.json"},
		{"/m", "m/tokenizer_config.json", `{"eos_token": "b"}`, "tokenizer_config.json"},
		{"/m", "m/chat_template.jinja", "{{ one }}", "chat template"},
		{"/m", "m/chat_template.jinja", "", "chat template"},
		{"/m", "m/preprocessor_config.json", `{"size": 448}`, "preprocessor_config.json"},
		{"/m", "m/modules.json", "", "modules.json"},
		{"/m", "m/1_Pooling/config.json", `{"mean": false}`, "1_Pooling/config.json"},
		{"/m", "m/2_Dense/model.safetensors", tunedWeights, "2_Dense/model.safetensors"},
		{"/m --trust-remote-code", "m/modeling_own.py", "x = 2", "modeling_own.py"},
		{"/m --tokenizer /words", "words/tokenizer.model", "\x00\x02", "words/tokenizer.model"},
		{"/m --tokenizer-path=/words", "words/tokenizer.model", "\x00\x02", "words/tokenizer.model"},
		{"/m --chat_template /tools.jinja", "tools.jinja", "other", "tools.jinja"},
		{"/m --config /serve.yaml", "tools.jinja", "other", "tools.jinja"},
		{"/m --lora-modules a=/none b=/sql", "sql/adapter_model.safetensors", tunedWeights, "sql/adapter_model.safetensors"},
		{`/m --lora-modules {"path":"/sql"}`, "sql/adapter_config.json", `{"lora_alpha": 8}`, "sql/adapter_config.json"},
		{"/m --lora-paths /sql", "sql/adapter_config.json", `{"lora_alpha": 8}`, "sql/adapter_config.json"},
		{"/m.gguf", "m.gguf", editedGGUF("tokenizer.chat_template"), ggufTemplate},
		{"/m.gguf", "m.gguf", editedGGUF("tokenizer.ggml.pre"), ggufTokenizer},
		{"/m.gguf", "m.gguf", editedGGUF("llama.rope.scaling.type"), ggufSettings},
		{"/m.gguf --chat-template-file /tools.jinja", "tools.jinja", "other", "tools.jinja"},
		{"/m.gguf --lora-scaled /none:1,/style.gguf:0.5", "style.gguf", otherGGUF, "style.gguf"},
		{"/m.gguf --control-vector /style.gguf", "style.gguf", otherGGUF, "style.gguf"},
		{"/m.onnx", "m.onnx.data", "others", "external data"},
		{"/repository", "repository/score/1/model.onnx", "other", "score/1/model.onnx"},
	} {
		model := modelFiles.model(t, c.command)
		other := Decode(modelFiles.with(c.file, c.content).model(t, c.command).Encode())
		if !model.Differs(other) || model.Difference(other) != `another "`+c.want+`"` {
			t.Errorf(
				"%s, with %.40q in %s: got %s, want %s",
				c.command,
				c.content,
				c.file,
				model.Difference(other),
				c.want,
			)
		}
	}
}

func TestParts_CallEqualModelsEqual(t *testing.T) {
	for name, c := range map[string]struct {
		command string
		// otherCommand is command if it is empty.
		otherCommand string
		edits        []string
	}{
		"saved by another release": {command: "/m", edits: []string{
			"m/config.json", `{"_name_or_path": "/x", "limit": [0.0, Infinity], "torch_dtype": "bfloat16",
				"rope_scaling": null, "rope_theta": 1e4, "transformers_version": "4"}`,
			"m/tokenizer.json", `{"model":{"merges":["a b","b c"],"vocab":{"\u00e9":1,"a":0}}}`,
			"m/tokenizer_config.json", `{"eos_token": "a", "chat_template": "{{ one }}\n{{ two }}"}`,
			"m/chat_template.jinja", "",
		}},
		"other line ends": {command: "/m", edits: []string{"m/chat_template.jinja", "{{ one }}\r\n{{ two }}\r\n"}},
		"files that are not loaded": {command: "/m", edits: []string{
			"m/README.md", "x", "m/tokenizer.model", "x", "m/modeling_own.py", "x = 2", "m/checkpoint-1/config.json", "{}",
		}},
		"a replaced template": {command: "/m --config /serve.yaml", edits: []string{
			"m/chat_template.jinja", "x", "serve.yaml", "chat-template: /tools.jinja\nport: 2",
		}},
		"a replaced tokenizer": {command: "/m --tokenizer /words", edits: []string{"m/tokenizer.json", "{}"}},
		"unused sampling defaults": {
			command: "/m --generation-config vllm", edits: []string{"m/generation_config.json", ""},
		},
		"one command names a template": {command: "/m", otherCommand: "/m --chat-template /tools.jinja"},
		"one command names an adapter": {command: "/m", otherCommand: "/m --lora-modules a=/sql"},
		"an adapter that was saved again": {command: "/m --lora-modules a=/sql", edits: []string{
			"sql/adapter_config.json", `{"lora_alpha": 16, "target_modules": ["k", "q"], "base_model_name_or_path": "/m"}`,
		}},
		"a download of only some files": {command: "/m", otherCommand: "org/m", edits: []string{
			".cache/huggingface/hub/models--org--m/snapshots/main/model.safetensors", baseWeights,
			".cache/huggingface/hub/models--org--m/snapshots/main/tokenizer_config.json", `{"eos_token": "a"}`,
		}},
		"a GGUF with another name": {command: "/m.gguf", edits: []string{"m.gguf", editedGGUF("general.name")}},
		"a GGUF's replaced template": {
			command: "/m.gguf --chat-template chatml", edits: []string{"m.gguf", editedGGUF("tokenizer.chat_template")},
		},
		"Triton on other GPUs": {command: "/repository", edits: []string{
			"repository/score/config.pbtxt", "gpus: [1]", "repository/other/1/model.onnx", "x",
		}},
		"Triton loads while it runs": {
			command: "/repository --model-control-mode=poll", edits: []string{"repository/score/1/model.onnx", "x"},
		},
	} {
		if c.otherCommand == "" {
			c.otherCommand = c.command
		}
		model := modelFiles.model(t, c.command)
		other := modelFiles.with(c.edits...).model(t, c.otherCommand)
		if model.Differs(other) {
			t.Errorf("%s: it has %s", name, other.Difference(model))
		}
	}
}

// The hashes are fixed, because nodes of different releases compare them.
func TestParts_KeepTheirHashes(t *testing.T) {
	for command, want := range map[string]Parts{
		"/m": "1_Pooling%2Fconfig.json=c64d85b1&2_Dense%2Fmodel.safetensors=fa915c0a&chat+template=42a74d12&" +
			"config.json=66d882d8&generation_config.json=05b5149f&modules.json=f06e8533&" +
			"preprocessor_config.json=bf4e726a&tokenizer.json=617f3cd2&tokenizer_config.json=f2911b37",
		"/m.gguf": "GGUF+chat+template=e5b1b304&GGUF+configuration=992bbad6&GGUF+tokenizer=0095c422",
	} {
		if got := modelFiles.model(t, command).Parts; got != want {
			t.Errorf("%s: got %s", command, got)
		}
	}
}

func TestFiles_AreThoseThatVLLMLoads(t *testing.T) {
	mistral := tree{}.with("m/consolidated.safetensors", baseWeights)
	both := mistral.with("m/model.safetensors", string(safetensorsFile("", norm)))
	if mistral.model(t, "/m").Files != both.model(t, "/m").Files {
		t.Error("weights that vLLM does not load count")
	}
	if mistral.model(t, "/m").Differs(both.model(t, "/m --load-format safetensors")) {
		t.Error("two layouts of one model differ")
	}

	unlisted := tree{}.with(
		"m/part-1.safetensors",
		baseWeights,
		"m/part-2.safetensors",
		string(safetensorsFile("", norm)),
	)
	tuned := unlisted.with("m/part-1.safetensors", tunedWeights).model(t, "/m")
	if tuned.Files == "" || !tuned.Differs(unlisted.model(t, "/m")) {
		t.Errorf("without an index, a fine-tune is %+v", tuned)
	}
}
