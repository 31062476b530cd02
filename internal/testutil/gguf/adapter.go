// SPDX-License-Identifier: Apache-2.0

package gguf

import "math/rand/v2"

// Adapter returns a LoRA adapter for Tiny that is strong enough to change what the model writes.
func Adapter(seed uint64) []byte {
	const rank = 4
	r := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // the weights must be the same each time
	matrix := func(name string, row, rows int) tensor {
		t := tensor{
			name:    "blk.0.ffn_up.weight." + name,
			shape:   []uint64{uint64(row), uint64(rows)},
			weights: make([]float32, row*rows),
		}
		for i := range t.weights {
			t.weights[i] = 2*r.Float32() - 1
		}
		return t
	}
	header := []field{
		{"general.architecture", "llama"},
		{"general.type", "adapter"},
		{"adapter.type", "lora"},
		{"adapter.lora.alpha", float32(rank)},
	}
	return encode(header, []tensor{matrix("lora_a", embedding, rank), matrix("lora_b", rank, forward)})
}
