// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
)

// The parts of a GGUF file's metadata.
const (
	ggufTemplate  = "GGUF chat template"
	ggufTokenizer = "GGUF tokenizer"
	ggufSettings  = "GGUF configuration"
)

// ggufPartOf returns the part that a key belongs to, or "" if it only describes the file.
func ggufPartOf(key string) string {
	switch prefix, _, _ := strings.Cut(key, "."); {
	case strings.HasPrefix(key, "tokenizer.chat_template"):
		return ggufTemplate
	case prefix == "tokenizer":
		return ggufTokenizer
	case key == "general.architecture" || strings.HasPrefix(key, "general.sampling."):
		return ggufSettings
	case prefix == "general" || prefix == "split" || prefix == "quantize":
		return ""
	}
	return ggufSettings
}

// ggufMetadata returns the contents of each part, whatever the order of the keys.
func ggufMetadata(path string) (map[string]string, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	header, _, valueCount := readGGUFCounts(file)

	entries := map[string][]string{}
	for ; valueCount > 0 && header.err == nil; valueCount-- {
		key := header.name()
		sum := sha256.New()
		header.copyTo = sum
		header.skipValues(header.number(4), 1)
		header.copyTo = io.Discard
		part := ggufPartOf(key)
		entries[part] = append(entries[part], fmt.Sprintf("%q %x", key, sum.Sum(nil)))
	}

	contents := map[string]string{}
	for _, part := range []string{ggufTemplate, ggufTokenizer, ggufSettings} {
		slices.Sort(entries[part])
		contents[part] = strings.Join(entries[part], "\n")
	}
	return contents, header.err
}
