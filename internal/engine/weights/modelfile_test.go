// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"errors"
	"os"
	"testing"
)

func TestDigest(t *testing.T) {
	const abc = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"
	t.Chdir(t.TempDir())
	for name, content := range map[string]string{
		"one.onnx":              "abc",
		"1.safetensors":         "a",
		"2.safetensors":         "bc",
		"._1.safetensors":       "x",
		"m-00001-of-00002.gguf": "ab",
		"m-00002-of-00002.gguf": "c",
	} {
		if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, path := range []string{"one.onnx", ".", "m-00001-of-00002.gguf"} {
		if digest, size, err := Digest(t.Context(), path); digest != abc || size != 3 {
			t.Errorf("%s: %s, %d bytes, %v", path, digest, size, err)
		}
	}
	for path, want := range map[string]error{
		"missing":   os.ErrNotExist,
		t.TempDir(): ErrNoWeights,
		os.DevNull:  ErrNoWeights,
	} {
		if _, _, err := Digest(t.Context(), path); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", path, err, want)
		}
	}
}
