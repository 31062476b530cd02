// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/gguf"
)

// part is a tensor of a test's file.
type part struct {
	name string
	data []byte
}

var (
	embedding = part{"embedding", bytes.Repeat([]byte{1, 2}, 1<<20)}
	head      = part{"head", bytes.Repeat([]byte{3}, 64)}
	tunedHead = part{"head", bytes.Repeat([]byte{4}, 64)}
	norm      = part{"norm", bytes.Repeat([]byte{5}, 1<<20)}
)

func safetensorsFile(comment string, parts ...part) []byte {
	header := map[string]any{"__metadata__": map[string]string{"comment": comment}}
	var data []byte
	for _, p := range parts {
		offsets := []int{len(data), len(data) + len(p.data)}
		header[p.name] = map[string]any{"dtype": "U8", "shape": []int{len(p.data)}, "data_offsets": offsets}
		data = append(data, p.data...)
	}
	text, _ := json.Marshal(header)
	return slices.Concat(binary.LittleEndian.AppendUint64(nil, uint64(len(text))), text, data)
}

func ggufFile(comment string, parts ...part) []byte {
	return ggufWithMetadata(map[string]string{"general.name": comment}, parts...)
}

// ggufWithMetadata writes the keys in a random order.
func ggufWithMetadata(metadata map[string]string, parts ...part) []byte {
	file := []byte(ggufMagic)
	add := func(values ...any) {
		for _, value := range values {
			file, _ = binary.Append(file, binary.LittleEndian, value)
		}
	}
	addText := func(text string) { add(uint64(len(text)), []byte(text)) }

	add(uint32(3), uint64(len(parts)), uint64(len(metadata)))
	for key, value := range metadata {
		addText(key)
		add(uint32(ggufString))
		addText(value)
	}
	var data []byte
	for _, p := range parts {
		addText(p.name)
		add(uint32(1), uint64(len(p.data)), uint32(24), uint64(len(data)))
		data = append(data, p.data...)
	}
	return slices.Concat(file, make([]byte, -len(file)&(ggufAlignment-1)), data)
}

// tree is files by their paths.
type tree map[string][]byte

// fingerprint returns that of a source.
func (files tree) fingerprint(t *testing.T, source string, flags ...string) (string, error) {
	t.Helper()
	return Fingerprint(t.Context(), files.server(t, flags...).Files(source))
}

// server returns one whose home directory has the files.
func (files tree) server(t *testing.T, flags ...string) Server {
	t.Helper()
	root := t.TempDir()
	for name, data := range files {
		file := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o750); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return Server{
		Command:  flags,
		Environ:  []string{"HOME=/"},
		HostPath: func(path string) string { return filepath.Join(root, path) },
	}
}

func TestFingerprint(t *testing.T) {
	const hub = ".cache/huggingface/hub/models--org--chat/"
	base := safetensorsFile("", embedding, head, norm)
	tuned := safetensorsFile("", embedding, tunedHead, norm)
	downloads := tree{
		hub + "refs/main":                       []byte("new"),
		hub + "refs/v1":                         []byte("old"),
		hub + "snapshots/old/model.safetensors": base,
		hub + "snapshots/new/model.safetensors": tuned,
	}

	// The fingerprints are fixed, because nodes of different releases compare them.
	const (
		ofBase      = "safetensors:5a0d59ec715c9829325a1774"
		ofTuned     = "safetensors:4b3d713891a0bc3780d69658"
		ofGGUF      = "gguf:c32794d7d7ca8f75476f259b"
		ofTunedGGUF = "gguf:a22d9d4242f4ec6ea7cb82c0"
	)
	for name, c := range map[string]struct {
		files  tree
		source string
		flags  []string
		want   string
	}{
		"a directory":         {tree{"a/model.safetensors": base}, "/a", nil, ofBase},
		"only the head tuned": {tree{"a/model.safetensors": tuned}, "/a", nil, ofTuned},
		"stray files": {
			tree{"b/model.safetensors": base, "b/old.safetensors": tuned, "b/optimizer.pt": {1}}, "/b", nil, ofBase,
		},
		"shards, and one of an earlier download": {
			tree{
				"c/model.safetensors.index.json": []byte(`{"weight_map": {"norm": "1.safetensors", "head": "2.safetensors"}}`),
				"c/1.safetensors":                safetensorsFile("saved again", norm),
				"c/2.safetensors":                safetensorsFile("", head, embedding),
				"c/3.safetensors":                tuned,
			},
			"/c", nil, ofBase,
		},
		"the hub's main branch": {downloads, "org/chat", nil, ofTuned},
		"a tag":                 {downloads, "org/chat", []string{"--revision", "v1"}, ofBase},
		"a commit":              {downloads, "org/chat", []string{"--revision=old"}, ofBase},
		"GGUF":                  {tree{"m.gguf": ggufFile("", embedding, head, norm)}, "/m.gguf", nil, ofGGUF},
		"GGUF with other metadata and no extension": {
			tree{"blob": ggufFile("converted elsewhere", embedding, head, norm)}, "/blob", nil, ofGGUF,
		},
		"GGUF shards": {
			tree{"m-00001-of-00002.gguf": ggufFile("", embedding), "m-00002-of-00002.gguf": ggufFile("", head, norm)},
			"/m-00001-of-00002.gguf", nil, ofGGUF,
		},
		"a later shard tuned": {
			tree{"m-00001-of-00002.gguf": ggufFile("", embedding), "m-00002-of-00002.gguf": ggufFile("", tunedHead, norm)},
			"/m-00001-of-00002.gguf", nil, ofTunedGGUF,
		},
		"TensorRT's build": {tree{"m.plan": {1}}, "/m.plan", nil, ""},
		"no weights":       {tree{"app.py": {1}}, "/app.py", nil, ""},
	} {
		if got, err := c.files.fingerprint(t, c.source, c.flags...); got != c.want {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, c.want)
		}
	}
}

func TestFingerprint_OtherFormat(t *testing.T) {
	first, err := tree{"m.onnx": embedding.data}.fingerprint(t, "/m.onnx")
	second, _ := tree{"m.onnx": slices.Concat(norm.data, norm.data)}.fingerprint(t, "/m.onnx")
	if !strings.HasPrefix(first, "bytes:") || !strings.HasPrefix(second, "bytes:") || first == second {
		t.Errorf("got %q and %q: %v", first, second, err)
	}
}

func TestFingerprint_RefusesPartialCopies(t *testing.T) {
	for name, data := range map[string][]byte{
		"m.gguf":        gguf.Tiny(1),
		"m.safetensors": safetensorsFile("", embedding, head),
	} {
		if _, err := (tree{name: data}).fingerprint(t, "/"+name); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		for _, size := range []int{5, 30, 100, len(data) / 2} {
			if got, err := (tree{name: data[:size]}).fingerprint(t, "/"+name); err == nil {
				t.Errorf("%d bytes of %s have the fingerprint %s", size, name, got)
			}
		}
	}
}

func TestName(t *testing.T) {
	for command, want := range map[string]string{
		"/disk1/chat.gguf": "chat.gguf",
		"/srv/Qwen3-8B/":   "Qwen3-8B",
		"Qwen/Qwen3-8B":    "Qwen3-8B",
		"/hub/models--Qwen--Qwen3-8B/snapshots/0a1b": "Qwen3-8B",
		"Qwen/Qwen3-8B --revision v2":                "Qwen3-8B@v2",
		"/m/chat.gguf --lora /m/legal.gguf":          "chat.gguf+legal.gguf",
	} {
		words := strings.Fields(command)
		if got := Name(words[0], words); got != want {
			t.Errorf("%s: got %q, want %q", command, got, want)
		}
	}
}
