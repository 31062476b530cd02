// SPDX-License-Identifier: Apache-2.0

// Package gguf makes a tiny language model with random weights, in the file format GGUF of ggml.
// Real model servers such as Ollama and llama.cpp load it in no time and write nonsense with it,
// which is all that a test of a cluster needs.
package gguf

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
)

const (
	version = 3
	// alignment of the tensors within the file, in bytes: the format's default.
	alignment = 32

	embedding, heads, forward, blocks, trained = 64, 2, 128, 2, 8192
	// bias is the place in the embedding that is 1 for all tokens and that no block writes to.
	bias = 0
)

// The types of values in the header that are used here.
const (
	typeUint32  uint32 = 4
	typeInt32   uint32 = 5
	typeFloat32 uint32 = 6
	typeBool    uint32 = 7
	typeString  uint32 = 8
	typeArray   uint32 = 9
)

// The kinds of tokens.
const (
	kindNormal  int32 = 1
	kindUnknown int32 = 2
	kindControl int32 = 3
	kindLiteral int32 = 4 // user-defined: matched and written as it is spelled
	kindByte    int32 = 6
)

// Tiny is a whole file, of less than a megabyte, with a model of the architecture of Llama. The
// same seed gives the same bytes on every machine. It reads any text, and writes syllables without
// an end: only a limit ends its answers. It reads what it has written as the same tokens, and so
// can go on with it.
func Tiny(seed uint64) []byte {
	return generate(fmt.Sprintf("tiny-%d", seed), seed, dimensions{embedding, heads, forward, blocks})
}

// Small is like Tiny, but has about 55 MB. One core needs seconds to read a long prompt with it.
func Small(seed uint64) []byte {
	return generate(fmt.Sprintf("small-%d", seed), seed, dimensions{embedding: 512, heads: 8, forward: 1536, blocks: 4})
}

// dimensions are the sizes of a model.
type dimensions struct{ embedding, heads, forward, blocks int }

func generate(name string, seed uint64, d dimensions) []byte {
	tokens, kinds, written := vocabulary()
	//nolint:gosec // they are to be the same each time
	return encode(llamaHeader(name, d, tokens, kinds), weights(rand.New(rand.NewPCG(seed, 0)), len(tokens), written, d))
}

// llamaHeader describes a model whose first three tokens are the unknown, start and end tokens.
func llamaHeader(name string, d dimensions, tokens []string, kinds []int32) []field {
	scores := make([]float32, len(tokens))
	return []field{
		{"general.architecture", "llama"},
		{"general.name", name},
		{"llama.context_length", uint32(trained)},
		{"llama.embedding_length", uint32(d.embedding)},
		{"llama.block_count", uint32(d.blocks)},
		{"llama.feed_forward_length", uint32(d.forward)},
		{"llama.rope.dimension_count", uint32(d.embedding / d.heads)},
		{"llama.attention.head_count", uint32(d.heads)},
		{"llama.attention.head_count_kv", uint32(d.heads)},
		{"llama.attention.layer_norm_rms_epsilon", float32(1e-5)},
		{"tokenizer.ggml.model", "llama"},
		{"tokenizer.ggml.tokens", tokens},
		{"tokenizer.ggml.scores", scores},
		{"tokenizer.ggml.token_type", kinds},
		{"tokenizer.ggml.unknown_token_id", uint32(0)},
		{"tokenizer.ggml.bos_token_id", uint32(1)},
		{"tokenizer.ggml.eos_token_id", uint32(2)},
	}
}

// field is an entry of the header.
type field struct {
	key   string
	value any
}

// encode returns the whole file.
func encode(header []field, tensors []tensor) []byte {
	f := &file{}
	f.WriteString("GGUF")
	f.put(uint32(version), uint64(len(tensors)), uint64(len(header)))
	for _, h := range header {
		f.text(h.key)
		f.value(h.value)
	}
	offset := 0
	for _, t := range tensors {
		f.text(t.name)
		f.put(uint32(len(t.shape)), t.shape, uint32(0), uint64(offset)) // 0: each weight is a float32
		offset = aligned(offset + 4*len(t.weights))
	}
	for _, t := range tensors {
		f.Write(make([]byte, aligned(f.Len())-f.Len()))
		f.put(t.weights)
	}
	return f.Bytes()
}

func aligned(n int) int { return (n + alignment - 1) / alignment * alignment }

// vocabulary is what every text can be read with, and syllables to write, from the token written
// on. Readers put a syllable together from the parts before it.
func vocabulary() (tokens []string, kinds []int32, written int) {
	add := func(kind int32, token string) { tokens, kinds = append(tokens, token), append(kinds, kind) }
	add(kindUnknown, "<unk>")
	add(kindControl, "<s>")
	add(kindControl, "</s>")
	for b := range 256 {
		add(kindByte, fmt.Sprintf("<0x%02X>", b))
	}
	const consonants, vowels, space = "bdfghklmnprstvwz", "aeiou", "▁"
	for _, c := range consonants + vowels + space {
		add(kindNormal, string(c))
	}
	var syllables []string
	for _, c := range consonants {
		for _, v := range vowels {
			syllables = append(syllables, string(c)+string(v))
		}
	}
	for _, syllable := range syllables {
		add(kindNormal, syllable)
	}
	written = len(tokens)
	for _, syllable := range syllables {
		add(kindNormal, space+syllable)
	}
	return tokens, kinds, written
}

// tensor is a matrix, by rows, or a vector. The first number of its shape is the length of a row.
type tensor struct {
	name    string
	shape   []uint64
	weights []float32
}

// weights are random but for those that keep the model from writing anything but syllables.
func weights(r *rand.Rand, tokens, written int, d dimensions) []tensor {
	var all []tensor
	matrix := func(name string, row, rows int, scale float32) tensor {
		t := tensor{
			name:    name + ".weight",
			shape:   []uint64{uint64(row), uint64(rows)},
			weights: make([]float32, row*rows),
		}
		for i := range t.weights {
			t.weights[i] = scale * (2*r.Float32() - 1)
		}
		all = append(all, t)
		return t
	}
	norm := func(name string) {
		ones := make([]float32, d.embedding)
		for i := range ones {
			ones[i] = 1
		}
		all = append(all, tensor{name: name + ".weight", shape: []uint64{uint64(d.embedding)}, weights: ones})
	}
	// back leads back into the embedding, and leaves the bias alone.
	back := func(name string, row int) {
		clear(matrix(name, row, d.embedding, 0.1).weights[bias*row : (bias+1)*row])
	}

	in := matrix("token_embd", d.embedding, tokens, 1)
	out := matrix("output", d.embedding, tokens, 0.2)
	for i := range tokens {
		in.weights[i*d.embedding+bias] = 1
		if i < written {
			row := out.weights[i*d.embedding : (i+1)*d.embedding]
			clear(row)
			row[bias] = -100
		}
	}
	norm("output_norm")
	for b := range d.blocks {
		block := fmt.Sprintf("blk.%d.", b)
		norm(block + "attn_norm")
		for _, name := range []string{"attn_q", "attn_k", "attn_v"} {
			matrix(block+name, d.embedding, d.embedding, 0.1)
		}
		back(block+"attn_output", d.embedding)
		norm(block + "ffn_norm")
		matrix(block+"ffn_gate", d.embedding, d.forward, 0.1)
		matrix(block+"ffn_up", d.embedding, d.forward, 0.1)
		back(block+"ffn_down", d.forward)
	}
	return all
}

// file is one that is being written, little-endian.
type file struct{ bytes.Buffer }

// put writes numbers and slices of them.
func (f *file) put(values ...any) {
	for _, v := range values {
		_ = binary.Write(f, binary.LittleEndian, v) // a buffer takes all that has a size
	}
}

func (f *file) text(s string) {
	f.put(uint64(len(s)))
	f.WriteString(s)
}

// value writes a value behind its type.
func (f *file) value(v any) {
	switch v := v.(type) {
	case uint32:
		f.put(typeUint32, v)
	case float32:
		f.put(typeFloat32, math.Float32bits(v))
	case bool:
		f.put(typeBool, v)
	case string:
		f.put(typeString)
		f.text(v)
	case []int32:
		f.put(typeArray, typeInt32, uint64(len(v)), v)
	case []float32:
		f.put(typeArray, typeFloat32, uint64(len(v)), v)
	case []string:
		f.put(typeArray, typeString, uint64(len(v)))
		for _, s := range v {
			f.text(s)
		}
	default:
		panic(fmt.Sprintf("gguf: %T has no type in the header", v))
	}
}
