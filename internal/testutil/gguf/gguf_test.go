// SPDX-License-Identifier: Apache-2.0

//go:build process

package gguf

import (
	"bytes"
	"encoding/binary"
	"io"
	"slices"
	"testing"
)

func TestTiny_Repeats(t *testing.T) {
	if !bytes.Equal(Tiny(1), Tiny(1)) {
		t.Error("the same seed gives other bytes")
	}
	if bytes.Equal(Tiny(1), Tiny(2)) {
		t.Error("another seed gives the same bytes")
	}
}

// reader reads a file as a server does, by its own words about itself.
type reader struct {
	*testing.T
	*bytes.Reader
}

func number[T any](r reader) (v T) {
	r.Helper()
	if err := binary.Read(r, binary.LittleEndian, &v); err != nil {
		r.Fatal(err)
	}
	return v
}

func (r reader) text() string {
	r.Helper()
	b := make([]byte, number[uint64](r))
	if _, err := io.ReadFull(r, b); err != nil {
		r.Fatal(err)
	}
	return string(b)
}

// value reads one and returns how many it was.
func (r reader) value(kind uint32) uint64 {
	r.Helper()
	switch kind {
	case typeUint32, typeInt32, typeFloat32:
		number[uint32](r)
	case typeBool:
		number[bool](r)
	case typeString:
		r.text()
	case typeArray:
		of, n := number[uint32](r), number[uint64](r)
		for range n {
			r.value(of)
		}
		return n
	default:
		r.Fatalf("type %d", kind)
	}
	return 1
}

// TestTiny_Layout: the tensors lie one behind the other, aligned, up to the end of the file, and
// each token has its row.
func TestTiny_Layout(t *testing.T) { checkLayout(t, Tiny(7)) }

func TestEncoder_Layout(t *testing.T) { checkLayout(t, Encoder(7)) }

func checkLayout(t *testing.T, b []byte) {
	t.Helper()
	r := reader{t, bytes.NewReader(b)}
	magic, v := number[[4]byte](r), number[uint32](r)
	if string(magic[:]) != "GGUF" || v != 3 {
		t.Fatalf("%q, version %d", magic, v)
	}
	tensors, values := number[uint64](r), number[uint64](r)
	sizes := map[string]uint64{}
	for range values {
		key := r.text()
		sizes[key] = r.value(number[uint32](r))
	}
	tokens := sizes["tokenizer.ggml.tokens"]
	if tokens == 0 || sizes["tokenizer.ggml.scores"] != tokens || sizes["tokenizer.ggml.token_type"] != tokens {
		t.Errorf("%v", sizes)
	}
	var end uint64
	for range tensors {
		name := r.text()
		shape := make([]uint64, number[uint32](r))
		size := uint64(4)
		for i := range shape {
			shape[i] = number[uint64](r)
			size *= shape[i]
		}
		kind, offset := number[uint32](r), number[uint64](r)
		if kind != 0 || offset != uint64(aligned(int(end))) {
			t.Errorf("%s: kind %d at %d, the one before ends at %d", name, kind, offset, end)
		} else {
			end = offset + size
		}
		if slices.Contains([]string{"token_embd.weight", "output.weight"}, name) && shape[1] != tokens {
			t.Errorf("%s is %v for %d tokens", name, shape, tokens)
		}
	}
	if data := aligned(len(b) - r.Len()); data+int(end) != len(b) {
		t.Errorf("the tensors end at %d, the file at %d", data+int(end), len(b))
	}
}
