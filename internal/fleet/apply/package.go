// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/fleet/debpackage"
	"github.com/hastate/hastate/internal/fleet/provision"
)

// Package is a .deb or .rpm file of hastate.
type Package struct {
	name string
	// format is .deb or .rpm.
	format string
	// architecture has Go's spelling. It is "" if it is not known.
	architecture string
	// version is that of a .deb. For an .rpm it is the name, which usually has the version. Once a host
	// has tried the package, it is that of the hanode in it.
	version string
	// checksum is the SHA-256 of data, in hexadecimal.
	checksum string
	data     []byte
	// built is set if this run has built it.
	built bool
}

// ReadPackage reads a .deb or an .rpm.
func ReadPackage(path string) (*Package, error) {
	if format := filepath.Ext(path); format != ".deb" && format != ".rpm" {
		return nil, fmt.Errorf("%s is not a .deb or an .rpm", path)
	}
	data, err := os.ReadFile(path)
	return newPackage(filepath.Base(path), data), err
}

func newPackage(name string, data []byte) *Package {
	return &Package{
		name:         name,
		format:       filepath.Ext(name),
		architecture: architectureIn(cmp.Or(debpackage.Field(data, "Architecture"), name)),
		version:      cmp.Or(debpackage.Field(data, "Version"), name),
		checksum:     fmt.Sprintf("%x", sha256.Sum256(data)),
		data:         data,
	}
}

// architectureIn returns the architecture that a text names, in Go's spelling, or "".
func architectureIn(text string) string {
	switch {
	case strings.Contains(text, "amd64"), strings.Contains(text, "x86_64"):
		return "amd64"
	case strings.Contains(text, "arm64"), strings.Contains(text, "aarch64"):
		return "arm64"
	}
	return ""
}

func (h *host) architecture() string {
	return cmp.Or(architectureIn(h.facts["architecture"]), h.facts["architecture"])
}

// fits reports whether nothing speaks against installing a package on the host.
func (h *host) fits(p *Package) bool {
	agree := func(a, b string) bool { return a == b || a == "" || b == "" }
	return agree(p.format, h.facts["format"]) && agree(p.architecture, h.architecture())
}

// choosePackages gives each reachable host its package. preflight reports a host that is left without.
func (r *Run) choosePackages(ctx context.Context) error {
	for _, h := range r.hosts {
		if err := r.choosePackage(ctx, h); err != nil {
			return err
		}
	}
	return nil
}

// choosePackage gives a host the last package that fits it. If none does, it builds one from the checkout.
func (r *Run) choosePackage(ctx context.Context, h *host) error {
	if h.unreachable() {
		return nil
	}
	for _, p := range r.Packages {
		if h.fits(p) {
			h.pkg = p
		}
	}
	if h.pkg != nil || r.Checkout == "" || h.facts["format"] != ".deb" {
		return nil
	}

	r.report("building the package for " + h.architecture())
	name, data, err := debpackage.Build(ctx, r.Checkout, h.architecture())
	if err != nil {
		return Error{Cause: err, Advice: "nothing was done: --build needs Go, and a checkout of hastate"}
	}
	h.pkg = newPackage(name, data)
	h.pkg.architecture = h.architecture()
	h.pkg.built = true
	r.Packages = append(r.Packages, h.pkg)
	return nil
}

// keepBuiltPackages writes the packages that this run has built, for the hosts of applications and
// for a rollback. It keeps the previous build of each too.
func (r *Run) keepBuiltPackages() error {
	for _, p := range r.Packages {
		if !p.built {
			continue
		}
		path := r.Plan.Path(provision.PackageDir, "hastate_"+p.architecture+p.format)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		if old, err := os.ReadFile(path); err == nil && !bytes.Equal(old, p.data) {
			if err := os.Rename(path, r.Plan.Path(provision.PackageDir, "previous_"+filepath.Base(path))); err != nil {
				return err
			}
		}
		if err := fsutil.WriteFile(path, p.data); err != nil {
			return fmt.Errorf("keep the package: %w", err)
		}
		r.report("the package is in " + path)
	}
	return nil
}

// needsPackage reports whether the run has a package that the host lacks. packageScript leaves a
// note on the host with the package's checksum and version. That note no longer matches after
// another version is installed by hand.
func (h *host) needsPackage() bool {
	return h.pkg != nil && h.facts["package"] != h.pkg.checksum+" "+h.facts["version"]
}

// isDowngraded reports whether the host gets an earlier release than it has.
func (h *host) isDowngraded() bool {
	return h.needsPackage() && provision.IsOlderRelease(h.pkg.version, h.version())
}

// describePackage says what installPackage does to a host that has hastate.
func (h *host) describePackage() string {
	if h.isDowngraded() {
		return fmt.Sprintf("downgrade from %s to %s with %s", h.version(), h.pkg.version, h.pkg.name)
	}
	return "install " + h.pkg.name + " over " + h.version()
}

// installPackage installs the package, and reloads the host's nodes if they are running.
func (r *Run) installPackage(ctx context.Context, h *host) error {
	return h.change(ctx, r.report, packageScript, h.pkg.data, h.pkg.format, h.pkg.checksum)
}

// installWithPackage installs the package and the files of a stopped host, or neither.
func (r *Run) installWithPackage(ctx context.Context, h *host) error {
	if err := r.installPackage(ctx, h); err != nil {
		return err
	}
	err := r.install(ctx, h)
	// After an interruption or a lost connection, the install continues on the host.
	if code := exitCode(err); code > 0 && code != exitSSH {
		return errors.Join(err, h.change(ctx, r.report, undoPackageScript, nil, h.pkg.format))
	}
	return err
}
