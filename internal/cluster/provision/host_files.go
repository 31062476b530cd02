// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/cluster/revision"
)

// Files are the contents of a host's files, by their slash-separated paths in its directory.
type Files map[string]string

// notIssued stands for a certificate or a key that Write has yet to make.
const notIssued = "(new)"

// Servers returns the names in ServersFile.
func (f Files) Servers() []string {
	var list ServerList
	_ = yaml.Unmarshal([]byte(f[ServersFile]), &list) // "hanode install" reports a bad list
	return list.Servers
}

// Endpoint is the gRPC address of the host's own node.
func (h Host) Endpoint() string { return h.endpoint(grpcPorts) }

// Nodes returns the IDs of a host's nodes.
func (p *Plan) Nodes(h Host) []string {
	ids := []string{h.ID}
	for _, name := range p.serverDirs(h) {
		ids = append(ids, h.nodeID(name))
	}
	return ids
}

func (p *Plan) serverDirs(h Host) (names []string) {
	for name, s := range p.next.Hosts[h.ID].Servers {
		if s.Slot > 0 {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// HostFiles returns what "hanode install" takes from a host's directory, as it is after Write.
func (p *Plan) HostFiles(h Host) (Files, error) {
	files := Files{"ca.pem": notIssued}
	for _, dir := range append(p.serverDirs(h), "") {
		entries, err := os.ReadDir(p.Path(h.ID, dir))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, entry := range entries {
			if entry.IsDir() || strings.HasPrefix(entry.Name(), ".") {
				continue
			}
			data, err := os.ReadFile(p.Path(h.ID, dir, entry.Name()))
			if err != nil {
				return nil, err
			}
			files[path.Join(dir, entry.Name())] = string(data)
		}
	}
	if p.written {
		return files, nil
	}
	for _, move := range p.moves {
		maps.DeleteFunc(files, func(name, _ string) bool {
			return name != "ca.pem" && strings.HasPrefix(path.Join(h.ID, name)+"/", move[0]+"/")
		})
	}
	for name, text := range p.writes {
		if name, ok := strings.CutPrefix(name, h.ID+"/"); ok {
			files[name] = text
		}
	}
	for _, c := range p.certificates {
		if name, ok := strings.CutPrefix(filepath.Join(c.OutDir, c.Name), p.Path(h.ID)+string(filepath.Separator)); ok {
			files[filepath.ToSlash(name)+".pem"] = notIssued
			files[filepath.ToSlash(name)+".key"] = notIssued
		}
	}
	return files, nil
}

// Difference is what an install would do to a host.
type Difference struct {
	// Changes have paths in the host's directory, and no secrets.
	Changes []Change
	// Gained and Lost are the names of servers.
	Gained, Lost []string
	// Interrupted are the nodes whose model servers stop or restart.
	Interrupted []string
}

// Compare returns how the wanted files of a host differ from the installed ones.
func Compare(h Host, installed, wanted Files) (d Difference) {
	missingIn := func(all, other []string) []string {
		return slices.DeleteFunc(all, func(name string) bool { return slices.Contains(other, name) })
	}
	d.Gained, d.Lost = missingIn(
		wanted.Servers(),
		installed.Servers(),
	), missingIn(installed.Servers(), wanted.Servers())
	note := func(name string, lines ...string) { d.Changes = withChange(d.Changes, name, lines) }
	for _, name := range d.Gained {
		note(name, "new server")
	}
	for _, name := range d.Lost {
		note(name, "removed server")
		d.Interrupted = append(d.Interrupted, h.nodeID(name))
	}
	if installed[KeepalivedFile] != "" && wanted[KeepalivedFile] == "" {
		note(KeepalivedFile, "removed")
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		from := lines(installed[name])
		to := lines(wanted[name])
		node := h.ID
		if name == KeepalivedFile {
			from = withoutInterface(from)
			to = withoutInterface(to)
		}
		dir := path.Dir(name)
		if slices.Contains(d.Gained, dir) {
			continue
		}
		if dir != "." {
			node = h.nodeID(dir)
		}
		switch base := path.Base(name); {
		case name == revision.File, name == ServersFile, slices.Equal(from, to):
		case len(from) == 0 && base != envFile:
			note(name, "new file")
		case base == ConfigFile, base == envFile, name == KeepalivedFile, name == gateKeysFile:
			note(name, describeChange(name, from, to)...)
			if base == envFile || !slices.Equal(withCommandOf(from, to), from) {
				d.Interrupted = append(d.Interrupted, node)
			}
		default:
			note(name, "replaced")
		}
	}
	return d
}

// withoutInterface drops the lines that "hanode install" completes.
func withoutInterface(config []string) []string {
	return slices.DeleteFunc(config, func(line string) bool {
		return strings.HasPrefix(strings.TrimSpace(line), "interface ")
	})
}

// Order sorts hosts as Outcome.Install is sorted, by what is installed on all hosts now.
func Order(hosts []Host, differences map[string]Difference, installed map[string]Files) {
	ranks := map[string]int{}
	last := ""
	elsewhere := false
	for _, h := range hosts {
		d := differences[h.ID]
		ranks[h.ID] = rankOf(len(d.Gained) > 0 || len(installed[h.ID]) == 0, len(d.Lost) > 0)
		if ranks[h.ID] == exchanges {
			elsewhere = last != ""
			last = h.ID
		}
	}
	for _, files := range installed { // an interrupted run has been there
		elsewhere = elsewhere ||
			slices.ContainsFunc(files.Servers(), func(name string) bool {
				return slices.Contains(differences[last].Gained, name)
			})
	}
	if elsewhere {
		ranks[last] = loses
	}
	slices.SortStableFunc(hosts, func(a, b Host) int { return ranks[a.ID] - ranks[b.ID] })
}
