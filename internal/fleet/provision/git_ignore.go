// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
)

const (
	ignoreFile   = ".gitignore"
	ignoreHeader = "# hactl generates these files, and they have secrets. Commit " + FleetFile + " and this file."
	// SyncFile records which of the hosts' copies the directory has.
	SyncFile = "sync.json"
	// PackageDir has the packages that "hactl apply --build" has built.
	PackageDir = "packages"
)

// ignoreInGit adds all that hactl generates to ignoreFile. It removes no line, because the clone of
// another operator may still have a removed host's directory. shared may name further hosts.
func (p *Plan) ignoreInGit(shared Files) error {
	wanted := []string{
		ignoreHeader, "/*.key", "/" + caFile, "/" + adminName + ".pem", "/" + ClientKeyFile + "*", "/" + IdentityFile,
		"/" + credentialsFile, "/" + stateFile, "/" + SyncFile, "/" + targetsFile,
		"/" + GateBundleDir + "/", "/" + replacedDir + "/", "/" + PackageDir + "/",
	}
	var dirs []string
	for _, host := range p.layout.hosts {
		dirs = append(dirs, "/"+host.ID+"/")
	}
	for name := range shared {
		if dir, _, found := strings.Cut(name, "/"); found {
			dirs = append(dirs, "/"+dir+"/")
		}
	}
	slices.Sort(dirs)

	data, err := os.ReadFile(p.Path(ignoreFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	lines := splitLines(string(data))
	existing := len(lines)
	for _, line := range append(wanted, dirs...) {
		if !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	if len(lines) == existing {
		return nil
	}
	return p.write(ignoreFile, []byte(strings.Join(lines, "\n")+"\n"))
}
