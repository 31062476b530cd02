// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"io/fs"
	"os"
	"slices"

	"github.com/hastate/hastate/internal/base/input"
)

const (
	ignoreFile = ".gitignore"
	// ignoreAll matches everything in the directory.
	ignoreAll = "/*"
	// ignoreList goes first in ignoreFile, because Git lets later lines override earlier ones.
	ignoreList = "# This directory has secrets, logs and data. To commit another file, add a line !/NAME below.\n" +
		ignoreAll + "\n" +
		"!/" + ignoreFile + "\n" +
		"!/" + FleetFile + "\n"

	// SyncFile records which of the hosts' copies the directory has.
	SyncFile = "sync.json"
	// PackageDir has the packages that "hactl apply --build" has built.
	PackageDir = "packages"
)

// ignoreInGit puts ignoreList into ignoreFile, unless it is there. The file's other lines stay.
func (p *Plan) ignoreInGit() error {
	data, err := os.ReadFile(p.Path(ignoreFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text := string(input.Text(data))
	if slices.Contains(splitLines(text), ignoreAll) {
		return nil
	}
	return p.write(ignoreFile, []byte(ignoreList+text))
}
