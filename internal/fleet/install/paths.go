// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/security/confine"
)

var (
	// The flags that name a directory to write to, and a file to write to.
	outputDirFlags  = []string{"--download-dir", "--slot-save-path", "--huggingface-hub-cache", "--crash-dump-folder"}
	outputFileFlags = []string{"--log-file"}

	// sandboxedPath matches a path, also after a flag's =, that the unit's ProtectHome or
	// PrivateTmp hides.
	sandboxedPath = regexp.MustCompile(`(?:^|=)(/(?:home|root|tmp|var/tmp)/.*)`)
	// modelFile matches the files of a model directory that a server reads.
	modelFile = regexp.MustCompile(`\.(?:safetensors|gguf|bin|pt|onnx|json|model)$`)
)

// containerOf returns nil unless the server is a container.
func containerOf(o config.Options) *container.Run {
	run, _ := container.Parse(o.Child.Command) // checkOptions reports an error
	return run
}

// hostCommand is the part of the server's command whose paths the service opens itself. Those of a
// container are inside it, or are opened by its runtime.
func hostCommand(o config.Options) []string {
	if containerOf(o) == nil {
		return o.Child.Command
	}
	_, program := child.Unwrap(o.Child.Command)
	return program[:1]
}

// pathsAfter returns the absolute paths that a command gives to any of the flags.
func pathsAfter(command, flags []string) (paths []string) {
	for i, word := range command {
		flag, value, joined := strings.Cut(word, "=")
		if !joined && i+1 < len(command) {
			value = command[i+1]
		}
		if slices.Contains(flags, flag) && filepath.IsAbs(value) && !child.TakesModel([]string{value}) {
			paths = append(paths, filepath.Clean(value))
		}
	}
	return paths
}

// serverVariable returns a variable as the server gets it: from its command, or else from getenv.
func serverVariable(command []string, getenv func(string) string, name string) string {
	variables, _ := child.Unwrap(command)
	for _, variable := range slices.Backward(variables) {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			return value
		}
	}
	return getenv(name)
}

// logFiles returns the files that the server's output goes to.
func logFiles(o config.Options) []string {
	return append(pathsAfter(hostCommand(o), outputFileFlags), filepath.Clean(o.Child.Log))
}

// logPath returns what the service may write to for a log file: its directory if that is new or the
// service's own, which allows rotation, and otherwise only the file.
func logPath(file string) string {
	var dir unix.Stat_t
	err := unix.Stat(filepath.Dir(file), &dir)
	if uid, _, noUser := serviceAccount(); err != nil || noUser == nil && int(dir.Uid) == uid {
		return filepath.Dir(file)
	}
	return file
}

// providedPath matches what the unit already lets the service write to.
var providedPath = regexp.MustCompile(`^/(?:tmp|var/tmp|dev|proc|var/lib/hanode(?:-servers)?|var/cache/hanode)?(?:/|$)`)

// writablePaths returns what the configuration has the node or its server write to, apart from
// backups and from what the unit provides.
func writablePaths(o config.Options, getenv func(string) string) []string {
	paths := append(pathsAfter(hostCommand(o), outputDirFlags), o.DataDir)
	if len(o.Child.Command) > 0 {
		for _, name := range confine.CacheVariables {
			if containerOf(o) == nil {
				paths = append(paths, serverVariable(o.Child.Command, getenv, name))
			}
		}
		for _, file := range logFiles(o) {
			paths = append(paths, logPath(file))
		}
	}
	for i, path := range paths {
		paths[i] = filepath.Clean(path)
	}
	slices.Sort(paths)
	return slices.DeleteFunc(slices.Compact(paths), func(path string) bool {
		return !filepath.IsAbs(path) || providedPath.MatchString(path)
	})
}

func isKnownServer(command []string) bool {
	_, program := child.Unwrap(command)
	return weights.ReadDirectly(program)
}

// CheckAccess reports what this process, which runs as the service does, cannot read or write. A
// read-only cache may have all that the server needs, and backups are optional, so those are
// warnings.
func CheckAccess(ctx context.Context, o config.Options, stderr io.Writer) error {
	var errs []error
	for _, path := range weights.Paths(hostCommand(o)) {
		if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) && !isKnownServer(o.Child.Command) {
			// A wrapper may download it, or mean a path in a container.
			fmt.Fprintln(stderr, "hanode: warning:", unreadable(path, err))
			continue
		}
		errs = append(errs, checkModel(path))
	}
	if _, program := child.Unwrap(o.Child.Command); len(program) > 0 {
		errs = append(errs, checkProgram(program[0]))
	}
	for _, dir := range writablePaths(o, os.Getenv) {
		if err := unix.Access(dir, unix.R_OK); err != nil {
			errs = append(errs, unreadable(dir, err))
		} else if err := unix.Access(dir, unix.W_OK); err != nil {
			fmt.Fprintf(stderr, "hanode: warning: the service cannot write to %s (%v): run 'chown -R hanode: %[1]s'\n",
				dir, err)
		}
	}
	if dir := backupDirOf(o); dir != "" {
		store, err := backupstore.Open(backupstore.Config{Location: dir})
		if err == nil {
			err = store.CheckAccess(ctx, true)
		}
		if err != nil {
			fmt.Fprintf(stderr, "hanode: warning: backups from this host will fail: %v\n", err)
		}
	}
	return errors.Join(errs...)
}

func checkModel(path string) error {
	paths := []string{path}
	entries, _ := os.ReadDir(path) // it may be a file
	for _, entry := range entries {
		if modelFile.MatchString(entry.Name()) {
			paths = append(paths, filepath.Join(path, entry.Name()))
		}
	}
	for _, path := range paths {
		if err := unix.Access(path, unix.R_OK); err != nil {
			return unreadable(path, err)
		}
	}
	return nil
}

// checkProgram also checks a script's interpreter. That of a virtual environment is often a link
// into a home directory.
func checkProgram(name string) error {
	path, err := exec.LookPath(name)
	if err != nil {
		return err
	}
	file, err := os.Open(path)
	if err != nil {
		return nil // a binary need not be readable
	}
	defer func() { _ = file.Close() }()
	head, _ := io.ReadAll(io.LimitReader(file, 256))
	line, isScript := strings.CutPrefix(string(head), "#!")
	if words := strings.Fields(line); isScript && len(words) > 0 {
		if err := unix.Access(words[0], unix.X_OK); err != nil {
			return fmt.Errorf("the interpreter of %s: %w", path, unreadable(words[0], err))
		}
	}
	return nil
}

// unreadable explains why the service cannot use a path.
func unreadable(path string, err error) error {
	for range 8 { // EvalSymlinks would fail on the hidden part
		target, err := os.Readlink(path)
		if err != nil {
			break
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(filepath.Dir(path), target)
		}
		path = target
	}
	switch {
	case sandboxedPath.MatchString(path):
		return fmt.Errorf("the service's sandbox hides %s: "+
			"use a path under /opt or /srv, or open the sandbox with 'systemctl edit' on the node's unit",
			path)
	case errors.Is(err, os.ErrNotExist):
		return fmt.Errorf("%s does not exist", path)
	}
	return fmt.Errorf("the user hanode cannot read %s (%w): check its permissions, and those of its parent directories",
		path, err)
}

// backupDirOf returns the backup location if it is an absolute directory, and otherwise "".
func backupDirOf(o config.Options) string {
	if dir := strings.TrimPrefix(o.Backup.To, "file://"); filepath.IsAbs(dir) {
		return dir
	}
	return ""
}
