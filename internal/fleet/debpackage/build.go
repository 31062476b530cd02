// SPDX-License-Identifier: Apache-2.0

// Package debpackage builds hastate's .deb from a checkout with nothing but Go, for "hactl apply
// --build". It has the files of a release's package, except for the generated shell completions and
// notices. The same source gives the same bytes, so that a second apply has nothing to install.
package debpackage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"
)

// manifest is the part of .goreleaser.yaml that describes the package.
type manifest struct {
	Description string
	Maintainer  string
	Contents    []struct {
		Src      string
		Dst      string
		Type     string
		Packager string
		FileInfo struct {
			Group string
			Mode  int64
		} `yaml:"file_info"`
	}
	Scripts   map[string]string
	Overrides map[string]struct{ Dependencies []string }
}

// scriptNames has dpkg's names for the keys of manifest.Scripts.
var scriptNames = map[string]string{
	"preinstall": "preinst", "postinstall": "postinst", "preremove": "prerm", "postremove": "postrm",
}

// Build compiles hanode and hactl for Linux on one architecture, and packages them.
func Build(ctx context.Context, checkout, architecture string) (name string, data []byte, err error) {
	programs, err := os.MkdirTemp("", "hastate-build-")
	if err != nil {
		return "", nil, err
	}
	defer func() { _ = os.RemoveAll(programs) }()

	cmd := exec.CommandContext(ctx, "go", "build", "-ldflags=-s -w", "-o", programs, "./cmd/hanode", "./cmd/hactl")
	cmd.Dir = checkout
	cmd.Env = append(cmd.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH="+architecture)
	if output, err := cmd.CombinedOutput(); err != nil {
		return "", nil, fmt.Errorf("build in %s: %w\n%s", checkout, err, output)
	}
	return pack(checkout, programs, architecture)
}

// pack returns the package with the programs in a directory.
func pack(checkout, programs, architecture string) (name string, data []byte, err error) {
	var errs []error
	read := func(dir, name string) []byte {
		content, err := os.ReadFile(filepath.Join(dir, name))
		errs = append(errs, err)
		return content
	}
	// A checkout on Windows may have CRLF line endings.
	readText := func(name string) []byte { return bytes.ReplaceAll(read(checkout, name), []byte("\r\n"), []byte("\n")) }

	var release struct{ Nfpms []manifest }
	if err := yaml.Unmarshal(readText(".goreleaser.yaml"), &release); err != nil || len(release.Nfpms) == 0 {
		return "", nil, fmt.Errorf("%s has no .goreleaser.yaml that describes a package", checkout)
	}
	spec := release.Nfpms[0]
	version := strings.TrimSpace(string(readText("internal/base/build/VERSION"))) + "~devel"

	files := tree{
		"/usr/bin/hanode": {data: read(programs, "hanode"), mode: 0o755},
		"/usr/bin/hactl":  {data: read(programs, "hactl"), mode: 0o755},
	}
	var conffiles []byte
	for _, item := range spec.Contents {
		switch {
		case item.Packager == "rpm" || strings.HasPrefix(item.Src, "bin/"):
		case item.Type == "dir":
			files[item.Dst] = entry{isDir: true, mode: cmp.Or(item.FileInfo.Mode, 0o755), group: item.FileInfo.Group}
		default:
			files[item.Dst] = entry{
				data:  readText(item.Src),
				mode:  cmp.Or(item.FileInfo.Mode, 0o644),
				group: item.FileInfo.Group,
			}
		}
		if strings.HasPrefix(item.Type, "config") {
			conffiles = fmt.Appendln(conffiles, item.Dst)
		}
	}

	fields := fmt.Appendf(
		nil,
		"Package: hastate\nVersion: %s\nArchitecture: %s\nMaintainer: %s\nDepends: %s\nDescription: %s\n",
		version,
		architecture,
		spec.Maintainer,
		strings.Join(spec.Overrides["deb"].Dependencies, ", "),
		spec.Description,
	)
	control := tree{"/control": {data: fields, mode: 0o644}, "/conffiles": {data: conffiles, mode: 0o644}}
	for key, source := range spec.Scripts {
		control["/"+scriptNames[key]] = entry{data: readText(source), mode: 0o755}
	}
	return fmt.Sprintf("hastate_%s_linux_%s.deb", version, architecture), encode(control, files), errors.Join(errs...)
}
