// SPDX-License-Identifier: Apache-2.0

// Seeded runs "go test" with a runtime in which each synctest bubble repeats exactly:
//
//	go run ./testcluster/simulation/seeded [-overlay FILE] [go test's arguments]
//
// It patches copies of a few files of the standard library, and passes them to the go command as an
// overlay, together with those in FILE. The tests must set GOMAXPROCS to 1, and run one bubble at a
// time.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// overlay is the file that the go command's flag -overlay reads.
type overlay struct {
	Replace map[string]string
}

func main() {
	err := run(context.Background(), os.Args[1:])
	if exit, testsRan := errors.AsType[*exec.ExitError](err); testsRan {
		os.Exit(exit.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "seeded:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) (err error) {
	files := overlay{Replace: map[string]string{}}
	if len(args) >= 2 && args[0] == "-overlay" {
		if err := files.read(args[1]); err != nil {
			return err
		}
		args = args[2:]
	}

	scratch, err := os.MkdirTemp("", "hastate-seeded-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()

	goroot, err := patchableRoot(ctx)
	if err != nil {
		return err
	}
	patched, err := patchLibrary(filepath.Join(goroot, "src"))
	if err != nil {
		return err
	}
	overlayFile, err := files.write(scratch, patched)
	if err != nil {
		return err
	}

	args = append([]string{"test", "-overlay", overlayFile, "-vet=off"}, args...)
	test := exec.CommandContext(ctx, filepath.Join(goroot, "bin", "go"), args...)
	test.Env = append(os.Environ(), "GOROOT="+goroot)
	test.Stdout = os.Stdout
	test.Stderr = os.Stderr
	return test.Run()
}

// patchableRoot returns GOROOT. The go command refuses an overlay for a toolchain that it has
// downloaded into its module cache, so such a toolchain gets a symbolic link.
func patchableRoot(ctx context.Context) (string, error) {
	out, err := exec.CommandContext(ctx, "go", "env", "-json", "GOROOT", "GOMODCACHE", "GOCACHE").Output()
	if err != nil {
		return "", fmt.Errorf("go env: %s", err.Error())
	}
	var env struct{ GOROOT, GOMODCACHE, GOCACHE string }
	if err := json.Unmarshal(out, &env); err != nil {
		return "", fmt.Errorf("go env: %w", err)
	}
	if !strings.HasPrefix(env.GOROOT, env.GOMODCACHE+string(filepath.Separator)) {
		return env.GOROOT, nil
	}

	// The link's name is part of the build cache's keys, so it must be the same in each run.
	link := filepath.Join(env.GOCACHE, "hastate-"+filepath.Base(env.GOROOT))
	if err := os.Symlink(env.GOROOT, link); err != nil && !errors.Is(err, os.ErrExist) {
		return "", err
	}
	return link, nil
}

func (o *overlay) read(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, o); err != nil {
		return fmt.Errorf("read the overlay %s: %w", path, err)
	}
	return nil
}

// write adds the new texts of some files to the overlay, and returns its path. All of that is stored
// in dir.
func (o *overlay) write(dir string, texts map[string]string) (string, error) {
	for path, text := range texts {
		copied := filepath.Join(dir, fmt.Sprint(len(o.Replace), "-", filepath.Base(path)))
		if err := os.WriteFile(copied, []byte(text), 0o600); err != nil {
			return "", err
		}
		o.Replace[path] = copied
	}
	text, err := json.Marshal(o)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, text, 0o600)
}
