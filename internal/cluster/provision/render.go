// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"embed"
	"fmt"
	"maps"
	"net"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/servers"
)

//go:embed *.tmpl
var templates embed.FS

// ServerList is the content of ServersFile. It tells "hanode install" which subdirectories count,
// because copying a host's directory over an older copy leaves those of removed servers in place.
type ServerList struct {
	Version int      `yaml:"version"`
	Servers []string `yaml:"servers"`
}

// ServerListVersion is the format of ServersFile.
const ServerListVersion = 1

// renderer generates the files of the hosts.
type renderer struct {
	*layout
	dir                string
	recipient          string
	clientKeys         string
	credentials        []byte
	keepalivedTemplate string
}

// render replaces the files of each host.
func (r renderer) render() error {
	parsed := template.Must(template.New("").Funcs(template.FuncMap{"quote": quote}).ParseFS(templates, "*.tmpl"))
	gateFiles, err := r.GateTLS.read(r.dir)
	if err != nil {
		return r.root.key("gate_tls").errorf("%w", err)
	}
	for _, h := range r.hosts {
		files := map[string]string{gateKeysFile: r.clientKeys}
		list := ServerList{Version: ServerListVersion}
		execute := func(name, template string, s *server) error {
			var text strings.Builder
			err := parsed.ExecuteTemplate(&text, template, r.templateData(h, s))
			files[name] = text.String()
			return err
		}
		err := execute(ConfigFile, ConfigFile+".tmpl", h.ownServer())
		if r.VIP != "" {
			err = cmp.Or(err, execute(KeepalivedFile, r.keepalivedTemplate, nil))
		}
		if r.credentials != nil {
			files[credentialsFile] = string(r.credentials)
		}
		// A file that is no longer needed stays, empty, so that it replaces the installed one.
		for _, name := range []string{envFile, gateCertFile, gateKeyFile} {
			if _, had := h.Files[name]; had {
				files[name] = ""
			}
		}
		maps.Copy(files, gateFiles)
		for _, s := range h.servers {
			dir := ""
			if s.Slot > 0 {
				dir = s.Name
				list.Servers = append(list.Servers, s.Name)
				err = cmp.Or(err, execute(path.Join(dir, ConfigFile), ConfigFile+".tmpl", s))
			}
			if s.Slot > 0 || len(s.Env) > 0 {
				env, envErr := r.readVariables(h, s)
				files[path.Join(dir, envFile)] = environmentFile(env)
				err = cmp.Or(err, envErr)
			}
			err = cmp.Or(err, r.copyServerFiles(s, dir, files))
		}
		if _, had := h.Files[ServersFile]; had || len(list.Servers) > 0 {
			text, marshalErr := yaml.Marshal(list)
			files[ServersFile] = "# Written by `hactl init`: the hanode@ units of this host.\n" + string(text)
			err = cmp.Or(err, marshalErr)
		}
		h.Files = files
		if err != nil {
			return err
		}
	}
	return nil
}

// readVariables returns a server's variables, with the texts that their references stand for.
func (r renderer) readVariables(h *placedHost, s *server) (env map[string]string, err error) {
	env = map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(s.Env)) {
		env[name], err = secretOf(s.Env[name]).read(r.dir)
		if err == nil {
			continue
		}
		at := r.root.key("models").key(s.Group)
		for host, own := range s.PerHost {
			if r.host(host) == h && own.Env[name] != "" {
				at = at.key("per_host").key(host)
			}
		}
		return nil, at.key("env").key(name).errorf("%w", err)
	}
	return env, nil
}

// copyServerFiles adds the operator's files that a node needs to reach its server.
func (r renderer) copyServerFiles(s *server, dir string, files map[string]string) error {
	for _, file := range []struct{ key, from, to string }{
		{"api_key_file", s.APIKeyFile, "server-key"},
		{"ca_file", s.CAFile, "server-ca.pem"},
	} {
		if file.from == "" {
			continue
		}
		file.from = userPath(r.dir, file.from)
		data, err := os.ReadFile(file.from)
		if err == nil && file.key == "ca_file" {
			_, err = preset.TLS(file.from, "", "")
		} else if err == nil {
			_, err = preset.OpenKey(file.from)
		}
		if err != nil {
			return r.root.key("models").key(s.Group).key(file.key).errorf("%w", err)
		}
		files[path.Join(dir, file.to)] = string(input.Text(data))
	}
	return nil
}

// templateData describes the node of a server, or with nil the host's own node.
func (r renderer) templateData(h *placedHost, s *server) map[string]any {
	bind := h.Address
	slot := 0
	if net.ParseIP(bind) == nil {
		bind = "" // many hosts resolve their own name to a loopback address
	}
	data := map[string]any{
		"Host":        h,
		"File":        r.File,
		"Server":      s,
		"ID":          h.ID,
		"DataDir":     dataDir,
		"Up":          "",
		"Recipient":   r.recipient,
		"Credentials": r.credentials != nil,
	}
	if s != nil && s.Slot > 0 {
		slot = s.Slot
		data["ID"] = h.nodeID(s.Name)
		data["DataDir"] = path.Join(ServerDataDir, s.Name)
		data["Up"] = "../"
	}
	listen := func(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port+slot)) }
	data["Own"] = slot == 0
	data["Advertise"] = h.endpoint(grpcPorts + slot)
	data["Listen"], data["HTTP"], data["Gate"] = listen(bind, grpcPorts), listen(bind, httpPorts), listen(
		bind,
		gatePorts,
	)
	if r.VIP != "" && slot == 0 {
		data["Gate"], data["Health"] = listen("", gatePorts), listen(cmp.Or(bind, "127.0.0.1"), httpPorts)
		data["VIP"] = r.vip()
		data["RouterID"] = cmp.Or(r.vip().As16()[15], 255)
	}
	if m := r.Models[r.groups[0]]; len(r.groups) == 1 && r.groups[0] == hastate.DefaultGroup && len(m.Names) == 0 {
		data["Only"] = m
	} else {
		data["Routes"] = r.routes
		data["Group"] = r.groups[0]
		if _, ok := r.Models[hastate.DefaultGroup]; ok {
			data["Group"] = hastate.DefaultGroup
		}
	}
	paths := slices.Clone(r.AllowPaths)
	for _, group := range r.groups {
		kind := servers.Of(r.Models[group].Preset).Init
		if kind.CustomRoutes && !slices.Contains(paths, kind.ProbePath) {
			paths = append(paths, kind.ProbePath)
		}
	}
	data["AllowPaths"] = paths
	data["BlindCanary"] = s != nil && s.kind.BlindCanary
	return data
}

var plainValue = regexp.MustCompile(`^[\w./:,=@+-]*$`)

// environmentFile writes variables as systemd reads them.
func environmentFile(variables map[string]string) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(variables)) {
		value := variables[name]
		if !plainValue.MatchString(value) {
			value = "'" + strings.ReplaceAll(value, "'", `'"'"'`) + "'"
		}
		fmt.Fprintf(&text, "%s=%s\n", name, value)
	}
	return text.String()
}

// quote writes a string as YAML, whose double-quoted form has all of Go's escapes.
func quote(text string) string {
	if plainScalar.MatchString(text) {
		var value any
		if yaml.Unmarshal([]byte(text), &value) == nil && value == text {
			return text
		}
	}
	return strconv.Quote(text)
}

var plainScalar = regexp.MustCompile(`^[\w/-][\w./:=-]*\w$`)
