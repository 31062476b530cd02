// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Nodes of different releases compare fingerprints. A change to these numbers, or to what is hashed,
// needs new names for the methods.
const (
	// sampleSize is the size of one read.
	sampleSize = 1 << 10
	// tensorSamples is how many reads a tensor gets.
	tensorSamples = 4
	// maxSampled is about how many tensors are read. Only a large mixture of experts has more.
	maxSampled = 2048
	// fileSamples is how many reads a file of another format gets.
	fileSamples = 1024
)

// tensor is a part of a file that is sampled by itself.
type tensor struct {
	name string
	// layout is its type and shape.
	layout string
	file   io.ReaderAt
	offset int64
	size   int64
}

// format is a way to store weights.
type format struct {
	method  string
	tensors func(file *os.File, size int64) ([]tensor, error)
	samples int64
}

// Fingerprint returns METHOD:HASH for the files of one model. It reads a few megabytes: the list of
// tensors, and samples of each. So it tells fine-tunes of one base apart, even if only some layers were
// trained, but may miss damage to a few bytes. For GGUF and safetensors, it does not depend on metadata
// or on the division into shards. Only fingerprints with the same method can be compared.
func Fingerprint(ctx context.Context, files []string) (string, error) {
	if len(files) == 0 {
		return "", ErrNoWeights
	}
	form := formatOf(files[0])

	var tensors []tensor
	for _, name := range files {
		file, err := os.Open(name)
		if err != nil {
			return "", err
		}
		defer func() { _ = file.Close() }()
		info, err := file.Stat()
		if err != nil {
			return "", err
		}
		found, err := form.tensors(file, info.Size())
		if err != nil {
			return "", fmt.Errorf("read %s: %w", name, err)
		}
		tensors = append(tensors, found...)
	}
	slices.SortStableFunc(tensors, func(a, b tensor) int { return cmp.Compare(a.name, b.name) })

	// Of too many tensors, the names choose some. Every nth could miss one kind in all layers.
	oneIn := uint32(len(tensors)/maxSampled + 1) //nolint:gosec // the headers are bounded
	sum := sha256.New()
	for _, t := range tensors {
		if err := ctx.Err(); err != nil {
			return "", err
		}
		_, _ = fmt.Fprintf(sum, "%q %q\n", t.name, t.layout)
		if crc32.ChecksumIEEE([]byte(t.name))%oneIn != 0 {
			continue
		}
		if err := t.sample(sum, form.samples); err != nil {
			return "", fmt.Errorf("read tensor %.100q: %w", t.name, err)
		}
	}
	return fmt.Sprintf("%s:%.12x", form.method, sum.Sum(nil)), nil
}

// sample writes evenly spread parts of the tensor, including its start and its end.
func (t tensor) sample(to io.Writer, count int64) error {
	part := make([]byte, min(sampleSize, t.size))
	last := t.size - int64(len(part))
	for i := range count {
		clear(part) // the padding after a file's last tensor may be missing
		_, err := t.file.ReadAt(part, t.offset+last*i/(count-1))
		if err != nil && !errors.Is(err, io.EOF) {
			return err
		}
		_, _ = to.Write(part) // it is a hash
	}
	return nil
}

func formatOf(path string) format {
	switch {
	case isGGUF(path):
		return format{"gguf", ggufTensors, tensorSamples}
	case isSafetensors(path) && strings.HasPrefix(filepath.Base(path), mistralPrefix):
		return format{"mistral", safetensorsTensors, tensorSamples} // its tensors have other names
	case isSafetensors(path):
		return format{"safetensors", safetensorsTensors, tensorSamples}
	}
	return format{"bytes", wholeFile, fileSamples}
}

// wholeFile treats a file of an unknown format as one tensor.
func wholeFile(file *os.File, size int64) ([]tensor, error) {
	return []tensor{{layout: fmt.Sprint(size), file: file, size: size}}, nil
}
