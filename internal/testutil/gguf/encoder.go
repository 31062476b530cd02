// SPDX-License-Identifier: Apache-2.0

package gguf

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

// encoderContext is the longest input of Encoder, in tokens.
const encoderContext = 512

// Encoder returns a file with a tiny BERT model, which computes embeddings and cannot generate
// text. llama-server needs --embedding for it. The same seed gives the same bytes.
func Encoder(seed uint64) []byte {
	tokens, kinds := wordPieces()
	header := []field{
		{"general.architecture", "bert"},
		{"general.name", fmt.Sprintf("encoder-%d", seed)},
		{"bert.context_length", uint32(encoderContext)},
		{"bert.embedding_length", uint32(embedding)},
		{"bert.block_count", uint32(1)},
		{"bert.feed_forward_length", uint32(forward)},
		{"bert.attention.head_count", uint32(heads)},
		{"bert.attention.layer_norm_epsilon", float32(1e-12)},
		{"bert.attention.causal", false},
		{"bert.pooling_type", uint32(1)}, // mean
		{"tokenizer.ggml.model", "bert"},
		{"tokenizer.ggml.tokens", tokens},
		{"tokenizer.ggml.scores", make([]float32, len(tokens))},
		{"tokenizer.ggml.token_type", kinds},
		{"tokenizer.ggml.token_type_count", uint32(2)},
	}
	r := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // the weights must be reproducible
	var tensors []tensor
	matrix := func(name string, row, rows int) {
		weights := make([]float32, row*rows)
		for i := range weights {
			weights[i] = 0.1 * (2*r.Float32() - 1)
		}
		tensors = append(tensors, tensor{name + ".weight", []uint64{uint64(row), uint64(rows)}, weights})
	}
	vector := func(name string, n int, value float32) {
		tensors = append(tensors, tensor{name, []uint64{uint64(n)}, slices.Repeat([]float32{value}, n)})
	}
	linear := func(name string, in, out int) {
		matrix("blk.0."+name, in, out)
		vector("blk.0."+name+".bias", out, 0)
	}
	matrix("token_embd", embedding, len(tokens))
	matrix("token_types", embedding, 2)
	matrix("position_embd", embedding, encoderContext)
	for _, name := range []string{"token_embd_norm", "blk.0.attn_output_norm", "blk.0.layer_output_norm"} {
		vector(name+".weight", embedding, 1)
		vector(name+".bias", embedding, 0)
	}
	for _, name := range []string{"attn_q", "attn_k", "attn_v", "attn_output"} {
		linear(name, embedding, embedding)
	}
	linear("ffn_up", embedding, forward)
	linear("ffn_down", forward, embedding)
	return encode(header, tensors)
}

// wordPieces returns a vocabulary of single letters, with BERT's special tokens at their usual IDs.
func wordPieces() (tokens []string, kinds []int32) {
	const unknownID = 100
	tokens = []string{"[PAD]"}
	for len(tokens) < unknownID {
		tokens = append(tokens, fmt.Sprintf("[unused%d]", len(tokens)))
	}
	tokens = append(tokens, "[UNK]", "[CLS]", "[SEP]", "[MASK]")
	kinds = slices.Repeat([]int32{kindControl}, len(tokens))
	for c := 'a'; c <= 'z'; c++ {
		tokens, kinds = append(tokens, string(c), "▁"+string(c)), append(kinds, kindNormal, kindNormal)
	}
	return tokens, kinds
}
