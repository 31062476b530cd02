// SPDX-License-Identifier: Apache-2.0

package weights

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

// ErrNoWeights is returned for a path that is neither a file nor a directory of weights.
var ErrNoWeights = errors.New("not a file, or a directory with .safetensors or .gguf files")

// firstShard matches the name by which a split GGUF model is loaded.
var firstShard = regexp.MustCompile(`^(.*-)00001(-of-\d{5}\.gguf)$`)

// Digest returns "sha256:HEX" and the size of a file. For a directory or a split GGUF model, it
// covers the weight files, concatenated in the order of their names.
func Digest(ctx context.Context, path string) (digest string, size uint64, err error) {
	files, err := weights(path)
	if err != nil {
		return "", 0, err
	}
	if len(files) == 0 {
		return "", 0, fmt.Errorf("%s: %w", path, ErrNoWeights)
	}
	sum := sha256.New()
	for _, name := range files {
		file, err := os.Open(name)
		if err != nil {
			return "", 0, err
		}
		stop := context.AfterFunc(ctx, func() { _ = file.Close() })
		n, err := io.Copy(sum, file)
		_ = stop()
		_ = file.Close()
		if ctx.Err() != nil {
			return "", 0, fmt.Errorf("read %s: %w", name, ctx.Err())
		}
		if err != nil {
			return "", 0, err
		}
		size += uint64(n)
	}
	return fmt.Sprintf("sha256:%x", sum.Sum(nil)), size, nil
}

func weights(path string) ([]string, error) {
	info, err := os.Stat(path)
	switch shard := firstShard.FindStringSubmatch(filepath.Base(path)); {
	case err != nil:
		return nil, err
	case info.IsDir():
		if files, err := list(path, "", ".safetensors"); err != nil || len(files) > 0 {
			return files, err
		}
		return list(path, "", ".gguf")
	case shard != nil:
		return list(filepath.Dir(path), shard[1], shard[2])
	case info.Mode().IsRegular():
		return []string{path}, nil
	}
	return nil, nil
}

// list skips hidden files, as a shell's * does.
func list(dir, prefix, suffix string) (files []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if name := e.Name(); name[0] != '.' && strings.HasPrefix(name, prefix) && strings.HasSuffix(name, suffix) {
			files = append(files, filepath.Join(dir, name))
		}
	}
	return files, err
}

// NameDigest returns the digest of a version that is known by its name alone. It says nothing about
// any file. Registries store it, so it must never change.
func NameDigest(name, version string) string {
	return fmt.Sprintf("sha256:%x", sha256.Sum256([]byte("hastate model version "+name+":"+version)))
}
