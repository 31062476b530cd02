// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"embed"
	"fmt"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"text/template"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
)

//go:embed *.tmpl
var templateFiles embed.FS

// ServerList is the content of ServersFile. It tells "hanode install" which subdirectories are
// current, because copying a host's directory over an older copy leaves those of removed servers.
type ServerList struct {
	Version int      `yaml:"version"`
	Servers []string `yaml:"servers"`
}

// ServerListVersion is the format of ServersFile.
const ServerListVersion = 1

// renderer generates the files of the hosts.
type renderer struct {
	*layout
	secrets   *secretReader
	templates *template.Template
	// recipient is the public key that backups are encrypted to.
	recipient string
	// gateKeys is the content of GateKeysFile.
	gateKeys string
	// credentials is the content of credentialsFile, or nil.
	credentials []byte
	// gateTLSFiles are the copies of File.GateTLS, by name.
	gateTLSFiles map[string]string
	// checkNode is Request.CheckNode.
	checkNode func(config []byte) error
}

// render generates the files of a layout's hosts, and records the hosts in the next state.
func (p *Plan) render(l *layout) (err error) {
	p.secrets = p.newSecretReader()
	functions := template.FuncMap{"quote": quoteYAML}
	r := renderer{
		layout:      l,
		secrets:     p.secrets,
		templates:   template.Must(template.New("").Funcs(functions).ParseFS(templateFiles, "*.tmpl")),
		credentials: p.credentials,
		checkNode:   p.checkNode,
	}

	// Read or generate the secrets that all hosts share.
	r.gateKeys, err = p.gateKeys(l)
	if err != nil {
		return err
	}
	if l.BackupTo != "" {
		p.next.Recipient, err = p.backupRecipient()
		if err != nil {
			return err
		}
	}
	r.recipient = p.next.Recipient
	r.gateTLSFiles, err = l.GateTLS.read(p.secrets)
	if err != nil {
		return l.root.key("gate_tls").errorf("%w", err)
	}

	p.next.Version = stateVersion
	p.next.GeneratorVersion = generatorVersion
	p.next.Hosts = map[string]hostRecord{}
	for _, host := range l.hosts {
		host.Files, err = r.renderHost(host)
		if err != nil {
			return err
		}
		p.next.Hosts[host.ID] = host.hostRecord
	}
	p.next.Secrets = p.secrets.next
	p.next.HasSecrets = true
	return nil
}

// renderHost returns a host's files. host.Files must still be those of the last run.
func (r renderer) renderHost(host *placedHost) (files Files, err error) {
	files = Files{GateKeysFile: r.gateKeys}
	if err := r.renderConfig(host, nil, "", files); err != nil {
		return nil, err
	}
	if r.VIP != "" {
		files[KeepalivedFile], err = r.execute(KeepalivedFile+".tmpl", host, nil)
		if err != nil {
			return nil, err
		}
	}
	if r.credentials != nil {
		files[credentialsFile] = string(r.credentials)
	}

	// A file that is no longer needed stays, empty, so that it replaces the installed one. Those
	// that are still needed get their content below.
	for _, name := range []string{envFile, serverKeyFile, serverCAFile, gateCertFile, gateKeyFile} {
		if _, had := host.Files[name]; had {
			files[name] = ""
		}
	}
	maps.Copy(files, r.gateTLSFiles)

	list := ServerList{Version: ServerListVersion}
	for _, s := range host.servers {
		if err := r.renderServer(host, s, files); err != nil {
			return nil, err
		}
		list.Servers = append(list.Servers, s.Name)
	}
	// A host that has lost its last server keeps an empty list.
	if _, had := host.Files[ServersFile]; had || len(list.Servers) > 0 {
		text, err := yaml.Marshal(list)
		if err != nil {
			return nil, err
		}
		files[ServersFile] = "# Written by `hactl init`: the hanode@ units of this host.\n" + string(text)
	}
	return files, nil
}

// renderServer adds the files in a server's subdirectory to those of its host.
func (r renderer) renderServer(host *placedHost, s *server, files Files) (err error) {
	if err := r.renderConfig(host, s, s.Name, files); err != nil {
		return err
	}

	env, err := r.readVariables(host, s)
	if err != nil {
		return err
	}
	// A head sends each worker its variables.
	for _, worker := range s.Workers() {
		theirs, err := r.readVariables(r.host(worker.RankHost()), worker)
		if err != nil {
			return err
		}
		for name, value := range theirs {
			env[adapter.RankVariable(worker.rank.Number, name)] = value
		}
	}
	files[path.Join(s.Name, envFile)] = environmentFile(env)

	// Copy the operator's files that the node needs to reach its server.
	at := r.root.key("models").key(s.Group)
	applied := r.secrets.applied.Models[s.Group]
	if s.APIKeyFile != "" {
		installed := r.secrets.installedCopy(s.Group, serverKeyFile, s.APIKeyFile, applied.APIKeyFile)
		files[path.Join(s.Name, serverKeyFile)], err = r.secrets.readFile(s.APIKeyFile, installed, readServerKey)
		if err != nil {
			return at.key("api_key_file").errorf("%w", err)
		}
	}
	if s.CAFile != "" {
		installed := r.secrets.installedCopy(s.Group, serverCAFile, s.CAFile, applied.CAFile)
		files[path.Join(s.Name, serverCAFile)], err = r.secrets.readFile(s.CAFile, installed, readServerCA)
		if err != nil {
			return at.key("ca_file").errorf("%w", err)
		}
	}
	return nil
}

// execute runs a template for the node that runs the server s, or with nil for the host's own node.
func (r renderer) execute(templateName string, host *placedHost, s *server) (string, error) {
	var text strings.Builder
	err := r.templates.ExecuteTemplate(&text, templateName, r.templateData(host, s))
	return text.String(), err
}

// readServerKey returns the content of an api_key_file, if a node would accept it.
func readServerKey(path string) (string, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	_, err = preset.OpenKey(path)
	return string(input.Text(data)), err
}

// readServerCA returns the content of a ca_file, if a node would accept it.
func readServerCA(path string) (string, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	_, err = preset.TLS(path, "", "")
	return string(input.Text(data)), err
}

// readVariables returns a server's variables, with the texts that their references stand for.
func (r renderer) readVariables(host *placedHost, s *server) (map[string]string, error) {
	env := map[string]string{}
	for _, name := range slices.Sorted(maps.Keys(s.Env)) {
		value, err := r.secrets.read(secretOf(s.Env[name]), r.secrets.installedVariable(host, s, name))
		if err != nil {
			return nil, r.variablePosition(host, s, name).errorf("%w", err)
		}
		env[name] = value
	}
	return env, nil
}

// variablePosition returns where a server's variable is set: under per_host, or for the model.
func (r renderer) variablePosition(host *placedHost, s *server, name string) position {
	at := r.root.key("models").key(s.Group)
	for hostKey, override := range s.PerHost {
		if r.host(hostKey) == host && override.Env[name] != "" {
			return at.key("per_host").key(hostKey).key("env").key(name)
		}
	}
	return at.key("env").key(name)
}

// plainValue matches a variable's value that needs no quotes.
var plainValue = regexp.MustCompile(`^[\w./:,=@+-]*$`)

// environmentFile returns variables in the form of systemd's EnvironmentFile.
func environmentFile(env map[string]string) string {
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(env)) {
		value := env[name]
		if !plainValue.MatchString(value) {
			value = "'" + strings.ReplaceAll(value, "'", `'"'"'`) + "'"
		}
		fmt.Fprintf(&text, "%s=%s\n", name, value)
	}
	return text.String()
}

// assignment matches a variable in an envFile. Its groups are the name, and the value with its quotes.
var assignment = regexp.MustCompile(`(?m)^[ \t]*(?:export +)?(\w+)=((?:'[^']*'|"[^"]*"|[^'"\r\n])*)`)

// quoted matches a part of a value that is in quotes.
var quoted = regexp.MustCompile(`'([^']*)'|"([^"]*)"`)

// variablesIn is the inverse of environmentFile.
func variablesIn(text string) map[string]string {
	env := map[string]string{}
	for _, match := range assignment.FindAllStringSubmatch(text, -1) {
		env[match[1]] = quoted.ReplaceAllString(match[2], "$1$2")
	}
	return env
}

// plainScalar matches a text whose characters need no quotes in YAML.
var plainScalar = regexp.MustCompile(`^[\w/-][\w./:=-]*\w$`)

// quoteYAML returns a string as a YAML scalar, with quotes only where they are needed.
func quoteYAML(text string) string {
	if plainScalar.MatchString(text) {
		// Without quotes, a text such as 8000 or true would not be read as a string.
		var decoded any
		err := yaml.Unmarshal([]byte(text), &decoded)
		if err == nil && decoded == text {
			return text
		}
	}
	return strconv.Quote(text) // YAML's double-quoted form has all of Go's escapes
}
