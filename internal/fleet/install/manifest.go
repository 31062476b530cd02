// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
)

// manifest adds files to a list in the format of sha256sum.
func manifest(earlier string, files map[string][]byte) (list []byte) {
	for line := range strings.Lines(earlier) {
		_, path, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "  ")
		if _, replaced := files[path]; !replaced {
			list = append(list, line...)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(files)) {
		if files[path] != nil {
			list = append(list, manifestLine(path, files[path])...)
		}
	}
	return list
}

func manifestLine(path string, data []byte) string {
	return fmt.Sprintf("%x  %s\n", sha256.Sum256(data), path)
}

// installedPaths returns the files that installations have written.
func installedPaths() (paths []string) {
	text, _ := os.ReadFile(manifestPath) // there is none at first
	for line := range strings.Lines(string(text)) {
		_, path, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "  ")
		paths = append(paths, path)
	}
	return paths
}

// replaced returns the paths of the installed files that the installation changes, except for
// generated ones and for the package's configuration, which has no node ID.
func (p *Plan) replaced() (paths []string) {
	for _, path := range slices.Sorted(maps.Keys(p.files)) {
		if strings.HasPrefix(filepath.Base(path), ".") || strings.HasPrefix(path, unitDir+"/") {
			continue
		}
		o := (config.Options{})
		if filepath.Base(path) == provision.ConfigFile &&
			config.ReadFile(path, &o) == nil &&
			o.NodeID == "" &&
			len(o.Join)+len(o.Instances) == 0 {
			continue
		}
		if old, err := os.ReadFile(path); err == nil && !bytes.Equal(old, p.files[path]) {
			paths = append(paths, path)
		}
	}
	return paths
}

func (p *Plan) checkConflicts() error {
	var errs []error
	for _, path := range p.replaced() {
		errs = append(errs, fmt.Errorf("%s exists and differs: use --force to replace it", path))
	}
	return errors.Join(errs...)
}

// saveEdits keeps a copy of each file that is replaced or removed, unless it is as it was
// installed.
func (p *Plan) saveEdits(stderr io.Writer) error {
	paths := p.replaced()
	dir := filepath.Join(editedDir, time.Now().UTC().Format("20060102T150405Z"))
	for _, unit := range p.removed() {
		files, _ := filepath.Glob(unit.configDir() + "/*")
		paths = append(paths, files...)
	}
	installed, _ := os.ReadFile(manifestPath) // there is none at first
	for _, path := range paths {
		old, err := os.ReadFile(path)
		if err != nil || strings.Contains(string(installed), manifestLine(path, old)) {
			continue
		}
		to := filepath.Join(dir, path)
		if err := cmp.Or(os.MkdirAll(filepath.Dir(to), 0o700), fsutil.WriteFile(to, old)); err != nil {
			return err
		}
		fmt.Fprintf(stderr, "hanode: warning: %s may have been edited on this host: its content is now in %s\n",
			path, to)
	}
	return nil
}
