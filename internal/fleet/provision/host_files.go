// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/status/revision"
)

// Files are the contents of a host's files, by their slash-separated paths in its directory.
type Files map[string]string

// notIssued stands for a certificate or a key that Write has yet to make.
const notIssued = "(new)"

// HasNewCertificate reports whether Write has yet to issue one of the files.
func (f Files) HasNewCertificate() bool {
	return slices.Contains(slices.Collect(maps.Values(f)), notIssued)
}

// Servers returns the names in ServersFile.
func (f Files) Servers() []string {
	var list ServerList
	_ = yaml.Unmarshal([]byte(f[ServersFile]), &list) // "hanode install" reports a bad list
	return list.Servers
}

// Nodes returns the IDs of a host's nodes, with the host's own first.
func (p *Plan) Nodes(host Host) []string {
	ids := []string{host.ID}
	for _, name := range p.serverDirs(host) {
		ids = append(ids, host.nodeID(name))
	}
	return ids
}

// serverDirs returns the sorted names of a host's servers, which are those of their directories.
func (p *Plan) serverDirs(host Host) []string {
	return slices.Sorted(maps.Keys(p.next.Hosts[host.ID].Servers))
}

// HostFiles returns what "hanode install" takes from a host's directory, as it is after Write.
// Before Write, a certificate or a key that is yet to be issued has a placeholder as its content.
func (p *Plan) HostFiles(host Host) (Files, error) {
	files := Files{"ca.pem": notIssued} // the host's copy replaces this, if it has one yet
	const hostDir = ""
	for _, dir := range append(p.serverDirs(host), hostDir) {
		if err := p.readHostDir(host, dir, files); err != nil {
			return nil, err
		}
	}
	if !p.written {
		p.previewWrite(host, files)
	}
	return files, nil
}

// readHostDir adds the files directly in a subdirectory of a host's directory, except hidden ones.
// The subdirectory may be missing.
func (p *Plan) readHostDir(host Host, dir string, files Files) error {
	entries, err := os.ReadDir(p.Path(host.ID, dir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, entry := range entries {
		if entry.IsDir() || strings.HasPrefix(entry.Name(), ".") {
			continue
		}
		data, err := os.ReadFile(p.Path(host.ID, dir, entry.Name()))
		if err != nil {
			return err
		}
		files[path.Join(dir, entry.Name())] = string(data)
	}
	return nil
}

// previewWrite applies the planned moves, writes and certificates to a host's files in memory.
func (p *Plan) previewWrite(host Host, files Files) {
	for _, move := range p.moves {
		maps.DeleteFunc(files, func(name, _ string) bool {
			movesAway := strings.HasPrefix(path.Join(host.ID, name)+"/", move.from+"/")
			return movesAway && name != "ca.pem" // Write copies the CA back
		})
	}
	for target, text := range p.writes {
		if name, ok := strings.CutPrefix(target, host.ID+"/"); ok {
			files[name] = text
		}
	}
	hostDir := p.Path(host.ID) + string(filepath.Separator)
	for _, request := range p.certificates {
		issued := filepath.Join(request.OutDir, cmp.Or(request.FileName, request.Name))
		if name, ok := strings.CutPrefix(issued, hostDir); ok {
			files[filepath.ToSlash(name)+".pem"] = notIssued
			files[filepath.ToSlash(name)+".key"] = notIssued
		}
	}
	if p.DerivesTrust() {
		files[caFile] = p.previewTrust()
	}
}

// Difference is what an install would do to a host.
type Difference struct {
	// Changes have paths in the host's directory, and no secrets.
	Changes []Change
	// Gained are the names of the new servers.
	Gained []string
	// Lost are the names of the removed servers.
	Lost []string
	// Interrupted are the IDs of the nodes whose model servers stop or restart.
	Interrupted []string
}

// Compare returns how the wanted files of a host differ from the installed ones.
func Compare(host Host, installed, wanted Files) Difference {
	d := Difference{
		Gained: serversOnlyIn(wanted, installed),
		Lost:   serversOnlyIn(installed, wanted),
	}
	for _, name := range d.Gained {
		d.note(name, "new server")
	}
	for _, name := range d.Lost {
		d.note(name, "removed server")
		d.Interrupted = append(d.Interrupted, host.nodeID(name))
	}
	if installed[KeepalivedFile] != "" && wanted[KeepalivedFile] == "" {
		d.note(KeepalivedFile, "removed")
	}

	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		isBookkeeping := name == revision.File || name == ServersFile
		ofNewServer := slices.Contains(d.Gained, path.Dir(name))
		if !isBookkeeping && !ofNewServer {
			d.compareFile(host, name, splitLines(installed[name]), splitLines(wanted[name]))
		}
	}
	if installed.HasServerInHostNode() && !slices.Contains(d.Interrupted, host.ID) {
		d.Interrupted = append(d.Interrupted, host.ID)
	}
	for _, server := range wanted.ServerConfigs() {
		before := installed.ServerConfig(server.Dir)
		ranksChange := before.Group != "" && (before.Head != server.Head || !before.hasWorkersOf(server))
		switch {
		case server.Head != "" && !ranksChange: // a worker runs what its head has sent
			d.Interrupted = slices.DeleteFunc(d.Interrupted, func(id string) bool { return id == server.NodeID })
		case slices.Contains(d.Interrupted, server.NodeID):
		case ranksChange || before.RestartsForVersion(server):
			d.Interrupted = append(d.Interrupted, server.NodeID)
		}
	}
	return d
}

// serversOnlyIn returns the names of the servers that files has, and other does not.
func serversOnlyIn(files, other Files) []string {
	otherServers := other.Servers()
	return slices.DeleteFunc(files.Servers(), func(name string) bool { return slices.Contains(otherServers, name) })
}

func (d *Difference) note(name string, lines ...string) {
	d.Changes = withChange(d.Changes, name, lines)
}

// compareFile adds the change of one file, if it has any.
func (d *Difference) compareFile(host Host, name string, installed, wanted []string) {
	if name == KeepalivedFile {
		installed = withoutInterface(installed)
		wanted = withoutInterface(wanted)
	}
	if slices.Equal(installed, wanted) {
		return
	}

	base := path.Base(name)
	// A new envFile is shown by its variables, like a change, because it restarts the server.
	if len(installed) == 0 && base != envFile {
		d.note(name, "new file")
		return
	}
	showsLines := base == ConfigFile || base == envFile || name == KeepalivedFile || name == GateKeysFile
	if !showsLines {
		d.note(name, "replaced")
		return
	}
	d.note(name, describeChange(name, installed, wanted)...)

	// A server restarts if its variables or its command change, or if a reload cannot keep it.
	reloadRestarts := base == ConfigFile && (restartsOnReload(installed) || restartsOnReload(wanted))
	commandChanges := base == ConfigFile && !slices.Equal(commandOf(installed), commandOf(wanted))
	if base == envFile || commandChanges || reloadRestarts {
		nodeID := host.ID
		if dir := path.Dir(name); dir != "." {
			nodeID = host.nodeID(dir)
		}
		d.Interrupted = append(d.Interrupted, nodeID)
	}
}

// withoutInterface drops the lines of a KeepalivedFile that "hanode install" completes.
func withoutInterface(config []string) []string {
	return slices.DeleteFunc(config, func(line string) bool {
		return strings.HasPrefix(strings.TrimSpace(line), "interface ")
	})
}

// commandOf returns the server's command in the lines of a ConfigFile, or nil.
func commandOf(config []string) []string {
	return Files{ConfigFile: strings.Join(config, "\n")}.nodeFile("").Child.Command
}
