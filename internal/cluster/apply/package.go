// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
)

// Package is a .deb or .rpm file of hastate.
type Package struct {
	name string
	// checksum is the SHA-256 of data, in hexadecimal.
	checksum string
	data     []byte
	// command installs the file whose path is appended to it.
	command []string
}

// ReadPackage reads a .deb or an .rpm.
func ReadPackage(path string) (*Package, error) {
	var command []string
	switch filepath.Ext(path) {
	case ".deb":
		command = []string{"dpkg", "--force-confold", "-i"}
	case ".rpm":
		command = []string{"rpm", "-U", "--replacepkgs", "--oldpackage"}
	default:
		return nil, fmt.Errorf("%s is not a .deb or an .rpm", path)
	}
	data, err := os.ReadFile(path)
	return &Package{
		name:     filepath.Base(path),
		checksum: fmt.Sprintf("%x", sha256.Sum256(data)),
		data:     data,
		command:  command,
	}, err
}

// needsPackage reports whether the run has a package that a host lacks. packageScript leaves a note
// on the host with the package's checksum and version. That note no longer matches after another
// version is installed by hand.
func (r *Run) needsPackage(h *host) bool {
	return r.Package != nil && h.facts["package"] != r.Package.checksum+" "+h.facts["version"]
}

// installPackage installs the package, and reloads the host's nodes if they are running.
func (r *Run) installPackage(ctx context.Context, h *host) error {
	args := append([]string{r.Package.checksum}, r.Package.command...)
	return h.change(ctx, r.report, packageScript, r.Package.data, args...)
}
