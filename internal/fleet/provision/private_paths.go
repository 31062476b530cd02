// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/fsutil"
)

// PrivatePaths returns where the fleet has its secrets and its data on this machine, for a server that
// runs here. Other files in the directory may be that server's program or its weights.
func (p *Plan) PrivatePaths(command []string) (paths []string) {
	for _, name := range []string{
		FleetFile, stateFile, replacedDir, IdentityFile, credentialsFile, GateBundleDir, LocalDataDir,
	} {
		paths = append(paths, p.Path(name))
	}
	for _, host := range p.Hosts {
		paths = append(paths, p.Path(host.ID))
	}
	if store := strings.TrimPrefix(p.BackupTo, "file://"); filepath.IsAbs(store) {
		paths = append(paths, store)
	}

	// Each certificate's key is beside it.
	names := slices.Collect(maps.Keys(p.next.KeyFiles))
	certificates, _ := filepath.Glob(filepath.Join(globEscaper.Replace(p.dir), "*.pem")) // the pattern is valid
	for _, certificate := range certificates {
		names = append(names, strings.TrimSuffix(filepath.Base(certificate), ".pem")+".key")
	}
	names = append(names, formerCAKey, p.GateTLS.Key, p.SealSecret.File)
	for reference := range p.next.Secrets {
		if name, isFile := strings.CutPrefix(reference, "{file: "); isFile {
			names = append(names, strings.TrimSuffix(name, "}"))
		}
	}
	for _, model := range p.Models {
		names = append(names, model.APIKeyFile)
	}
	for _, name := range names {
		// A link such as /dev/stdin means something else to each process.
		path, _ := filepath.EvalSymlinks(userPath(p.dir, name))
		if fsutil.IsFile(path) && !namesFile(command, path) {
			paths = append(paths, path)
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

var globEscaper = strings.NewReplacer(`\`, `\\`, "*", `\*`, "?", `\?`, "[", `\[`)

// namesFile reports whether a command has an argument with the name of a file, as for the server's
// own API key.
func namesFile(command []string, path string) bool {
	words := strings.FieldsFunc(
		strings.Join(command, " "),
		func(r rune) bool { return strings.ContainsRune(" ='\"", r) },
	)
	return slices.ContainsFunc(words, func(word string) bool { return filepath.Base(word) == filepath.Base(path) })
}
