// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"maps"
	"net"
	"path"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/status/revision"
)

// ServerConfig is what a host's files say about one model server.
type ServerConfig struct {
	// Dir is the subdirectory of the server's files. It is "" for the host's own node.
	Dir    string
	NodeID string
	Group  string
	// Version is NAME:VERSION, or "".
	Version string
	// Variant is set if its files differ on purpose from those of the model's other servers.
	Variant string
	// Command is empty unless the node starts the server.
	Command []string
	// Log is the file that gets the server's output, or "" for the journal.
	Log string
	// Env is the content of its envFile.
	Env string
	// Head is the node ID of rank 0 if this is a further rank of a server across hosts, or "".
	Head string
	// Workers are those further ranks, if this is rank 0.
	Workers []WorkerConfig
}

// WorkerConfig is what a head's files say about one of its workers.
type WorkerConfig struct {
	NodeID  string `yaml:"node_id"`
	Command []string
}

// nodeFile has the keys of a ConfigFile that are read back.
type nodeFile struct {
	ID        string `yaml:"node_id"`
	Listen    string
	Gate      struct{ Listen string }
	Instances []struct {
		Group   string
		Version string
		Variant string
	}
	Child struct {
		Command []string
		Log     string
		Workers []WorkerConfig
		Head    struct {
			NodeID string `yaml:"node_id"`
			Group  string
		}
	}
}

func (f Files) nodeFile(dir string) (file nodeFile) {
	_ = yaml.Unmarshal([]byte(f[path.Join(dir, ConfigFile)]), &file) // "hanode install" reports a bad file
	return file
}

// nodeDirs returns "" for the host's own node, and the subdirectories of the others.
func (f Files) nodeDirs() []string { return append([]string{""}, f.Servers()...) }

// NodeID returns the ID of the host's own node, or "".
func (f Files) NodeID() string { return f.nodeFile("").ID }

// Ports returns the ports that other hosts connect to, each with the ID of its node.
func (f Files) Ports() map[string]string {
	ports := map[string]string{}
	for _, dir := range f.nodeDirs() {
		file := f.nodeFile(dir)
		for _, address := range []string{file.Listen, file.Gate.Listen} {
			if _, port, err := net.SplitHostPort(address); err == nil {
				ports[port] = file.ID
			}
		}
	}
	return ports
}

// ServerConfig returns the server in a subdirectory, or the zero value if there is none.
func (f Files) ServerConfig(dir string) ServerConfig {
	file := f.nodeFile(dir)
	server := ServerConfig{
		Dir:     dir,
		NodeID:  file.ID,
		Command: file.Child.Command,
		Log:     file.Child.Log,
		Env:     f[path.Join(dir, envFile)],
		Head:    file.Child.Head.NodeID,
		Workers: file.Child.Workers,
	}
	switch {
	case len(file.Instances) > 0:
		server.Group = cmp.Or(file.Instances[0].Group, hastate.DefaultGroup)
		server.Version = file.Instances[0].Version
		server.Variant = file.Instances[0].Variant
	case server.Head != "":
		server.Group = cmp.Or(file.Child.Head.Group, hastate.DefaultGroup)
	default:
		return ServerConfig{}
	}
	return server
}

// HasServerInHostNode reports whether the files are of the older layout, in which the host's own node
// runs the first server of the default group.
func (f Files) HasServerInHostNode() bool { return f.ServerConfig("").Group != "" }

// ServerConfigs returns all servers of the host, and its workers of servers across hosts.
func (f Files) ServerConfigs() (all []ServerConfig) {
	for _, dir := range f.nodeDirs() {
		if server := f.ServerConfig(dir); server.Group != "" {
			all = append(all, server)
		}
	}
	return all
}

// Unit returns the systemd unit of the server's node.
func (s ServerConfig) Unit() string {
	if s.Dir == "" {
		return "hanode"
	}
	return "hanode@" + s.Dir
}

// FollowsGroup reports whether the command has placeholders, so that the node can start the server
// with whichever version its group wants.
func (s ServerConfig) FollowsGroup() bool {
	return slices.ContainsFunc(s.Command, rolloutPlaceholder.MatchString)
}

// StartsLike reports whether two servers have the same command and variables.
func (s ServerConfig) StartsLike(other ServerConfig) bool {
	return slices.Equal(s.Command, other.Command) && s.Env == other.Env && s.hasWorkersOf(other)
}

func (s ServerConfig) hasWorkersOf(other ServerConfig) bool {
	return slices.EqualFunc(s.Workers, other.Workers, func(a, b WorkerConfig) bool {
		return a.NodeID == b.NodeID && slices.Equal(a.Command, b.Command)
	})
}

// RestartsForVersion reports whether a change from s to next gives the server another version. It
// must then restart even with the same command, because new weights may be at the old path.
func (s ServerConfig) RestartsForVersion(next ServerConfig) bool {
	fixed := len(next.Command) > 0 && !s.FollowsGroup() && !next.FollowsGroup()
	return fixed && s.Version != "" && next.Version != "" && s.Version != next.Version
}

// WithServerOf returns a copy of the files that has the node in dir as it is in other.
func (f Files) WithServerOf(other Files, dir string) Files {
	mixed := maps.Clone(f)
	// An install keeps an envFile that it does not get, so only an empty one removes the variables.
	if name := path.Join(dir, envFile); mixed[name] != "" {
		mixed[name] = ""
	}
	for name, text := range other {
		ofWholeHost := name == revision.File || name == ServersFile || name == KeepalivedFile
		if path.Dir(name) == path.Clean(dir) && !ofWholeHost {
			mixed[name] = text
		}
	}
	return mixed
}

var (
	versionLine = regexp.MustCompile(`(?m)^    version: .*$`)
	kindLine    = regexp.MustCompile(`(?m)^  - kind: .*$`)
)

// Pinned returns a copy of the files in which the server in dir has this version, whichever its
// group wants. The placeholders in its command are filled in.
func (f Files) Pinned(dir, version string) Files {
	name := path.Join(dir, ConfigFile)
	model, number, _ := strings.Cut(version, ":")
	text := strings.NewReplacer("{name}", model, "{version}", number).Replace(f[name])

	line := "    version: " + quoteYAML(version)
	if versionLine.MatchString(text) {
		text = versionLine.ReplaceAllLiteralString(text, line)
	} else {
		text = kindLine.ReplaceAllStringFunc(text, func(kind string) string { return kind + "\n" + line })
	}

	pinned := maps.Clone(f)
	pinned[name] = text
	return pinned
}

// ChangedVersions returns the models whose version is another than in the last run.
func (p *Plan) ChangedVersions() []string {
	changed := map[string]bool{}
	for _, host := range p.before.Hosts {
		for _, server := range Files(host.Files).ServerConfigs() {
			model, stays := p.Models[server.Group]
			if stays && server.Version != "" && server.Version != model.Version {
				changed[server.Group] = true
			}
		}
	}
	return slices.Sorted(maps.Keys(changed))
}
