// SPDX-License-Identifier: Apache-2.0

// Package confine keeps a model server from its node's files, and from other processes.
//
// The server runs as its node's user, so permissions cannot do that. A helper process restricts
// itself, and then becomes the server. It covers the hidden paths in a mount namespace of its own if
// the host allows one (mounts_linux.go), and otherwise has Landlock deny them (landlock_linux.go).
// In both cases, Landlock keeps it from tracing or signaling any process that it has not started.
package confine

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// mountPatience is how long a start waits for a share that hangs, and that it may not even need.
const mountPatience = 30 * time.Second

// Policy says which files a process may open. It may open all that are not in Hidden. Paths are
// absolute, and include what is below them. The longest that matches decides.
type Policy struct {
	Hidden []string
	// Readable and Writable are exceptions, for paths inside hidden directories.
	Readable []string `json:",omitempty"`
	Writable []string `json:",omitempty"`
	// Caches are writable directories that the process would create. They are created first where it
	// could not.
	Caches []string `json:",omitempty"`
}

// CacheVariables name the directories that model servers and their libraries write to.
var CacheVariables = []string{
	"HF_HOME", "HF_HUB_CACHE", "HUGGINGFACE_HUB_CACHE", "TRANSFORMERS_CACHE", "HF_XET_CACHE", "MODELSCOPE_CACHE",
	"XDG_CACHE_HOME", "XDG_CONFIG_HOME",
	"VLLM_CACHE_ROOT", "VLLM_CONFIG_ROOT", "SGLANG_CACHE_DIR", "OLLAMA_MODELS", "LLAMA_CACHE", "TORCH_HOME",
	"TORCH_EXTENSIONS_DIR",
	"TORCHINDUCTOR_CACHE_DIR", "TRITON_CACHE_DIR", "CUDA_CACHE_PATH", "FLASHINFER_WORKSPACE_BASE", "TMPDIR", "HOME",
}

// HomeCaches are the directories in HOME that they write to without those variables.
var HomeCaches = []string{".cache", ".config/vllm", ".nv", ".ollama", ".triton"}

// Within reports whether a clean path is dir, or is below it.
func Within(path, dir string) bool {
	return path == dir || strings.HasPrefix(path, strings.TrimSuffix(dir, "/")+"/")
}

// Hides reports whether the policy hides a clean path, without a look at the disk.
func (p Policy) Hides(path string) bool {
	longest := func(dirs []string) (length int) {
		for _, dir := range dirs {
			if Within(path, dir) {
				length = max(length, len(dir))
			}
		}
		return length
	}
	hidden := longest(p.Hidden)
	return hidden > 0 && hidden >= longest(slices.Concat(p.Readable, p.Writable))
}

// resolved returns the policy for the files as they are now. It has no symbolic links, no missing
// paths, and no caches, which have become writable paths.
func (p Policy) resolved() (actual Policy) {
	for _, path := range p.Hidden {
		if target := resolve(path); target != "" {
			actual.Hidden = append(actual.Hidden, target)
		}
	}
	for _, dir := range p.Caches {
		if p.Hides(dir) {
			_ = os.MkdirAll(dir, 0o700) // the server reports what it lacks
		}
	}
	actual.Readable = p.exceptions(p.Readable)
	actual.Writable = p.exceptions(slices.Concat(p.Writable, p.Caches))
	return actual
}

// resolve returns a path without symbolic links, or "" if it is missing. A path on a share that hangs,
// such as that of the backups, stays as it is.
func resolve(path string) string {
	resolved := make(chan string, 1)
	go func() { // it ends when the confined program starts, if not before
		target, _ := filepath.EvalSymlinks(path)
		resolved <- target
	}()
	select {
	case target := <-resolved:
		return target
	case <-time.After(mountPatience):
		return path
	}
}

// exceptions resolves those of the paths that are inside a hidden directory. It follows no link
// below that directory, and none into it, because an earlier server may have made that link.
func (p Policy) exceptions(paths []string) (targets []string) {
	for _, path := range paths {
		for _, dir := range p.Hidden {
			if path == dir || !Within(path, dir) {
				continue
			}
			dirTarget, _ := filepath.EvalSymlinks(dir) // if it is missing, so is the path
			target, err := filepath.EvalSymlinks(path)
			if err == nil && target == filepath.Join(dirTarget, strings.TrimPrefix(path, dir)) {
				targets = append(targets, target)
				break
			}
		}
	}
	return targets
}

// AWSCredentials returns the names of this process's variables that have AWS access keys.
func AWSCredentials() []string {
	names := []string{
		"AWS_ACCESS_KEY", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY", "AWS_SESSION_TOKEN",
	}
	return slices.DeleteFunc(names, func(name string) bool { return os.Getenv(name) == "" })
}
