// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/instance/preset"
	"github.com/hastate/hastate/instance/verdict"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/servers"
)

// fileVersion is the format of FleetFile, and maxFileBytes its size limit.
const fileVersion, maxFileBytes = 1, 1 << 20

// File is the content of FleetFile. docs/reference/fleet-file.md describes each key.
type File struct {
	Version    int                    `yaml:"version,omitempty"`
	Hosts      []string               `yaml:"hosts,flow" input:"list"`
	Witness    []string               `yaml:"witness,flow,omitempty" input:"list"`
	VIP        string                 `yaml:"vip,omitempty"`
	BackupTo   string                 `yaml:"backup_to,omitempty"`
	S3Endpoint string                 `yaml:"s3_endpoint,omitempty"`
	Profile    string                 `yaml:"profile,omitempty"`
	AccessLog  bool                   `yaml:"access_log,omitempty"`
	AllowPaths []string               `yaml:"allow_paths,flow,omitempty" input:"list"`
	GateTLS    gateTLS                `yaml:"gate_tls,flow,omitempty"`
	Keys       map[string]clientEntry `yaml:"keys,flow,omitempty"`
	Models     map[string]Model       `yaml:"models"`
}

// DecodeForm implements input.SeveralForms. As in a Compose file, keys that begin with x- only hold
// anchors.
func (f *File) DecodeForm(n *yaml.Node, decode func(*yaml.Node, any)) error {
	type plain File
	known := *n
	known.Content = nil
	for pair := range slices.Chunk(n.Content, 2) {
		if !strings.HasPrefix(pair[0].Value, "x-") {
			known.Content = append(known.Content, pair...)
		}
	}
	decode(&known, (*plain)(f))
	return nil
}

// gpuList has the GPUs of each server.
type gpuList []string

const gpuAdvice = "[0, 1] is two servers, and [0+1] one server on two GPUs"

// DecodeForm implements input.SeveralForms. It explains the list to those who write CUDA's 0,1.
func (g *gpuList) DecodeForm(n *yaml.Node, decode func(*yaml.Node, any)) error {
	if n.Kind != yaml.SequenceNode {
		return fmt.Errorf("expected a list of GPUs' numbers: %s", gpuAdvice)
	}
	decode(n, (*[]string)(g))
	return nil
}

// Model is a group of equal servers.
type Model struct {
	Names          []string             `yaml:"names,flow,omitempty" input:"list"`
	Preset         string               `yaml:"preset"`
	Command        []string             `yaml:"command,flow,omitempty" input:"command"`
	Env            variables            `yaml:"env,omitempty"`
	Hosts          []string             `yaml:"hosts,flow,omitempty" input:"list"`
	GPUs           gpuList              `yaml:"gpus,flow,omitempty"`
	Replicas       int                  `yaml:"replicas,omitempty"`
	Target         string               `yaml:"target,omitempty"`
	URLs           []string             `yaml:"urls,omitempty" input:"list"`
	APIKeyFile     string               `yaml:"api_key_file,omitempty"`
	CAFile         string               `yaml:"ca_file,omitempty"`
	Model          string               `yaml:"model,omitempty"`
	Version        string               `yaml:"version,omitempty"`
	SinglePrimary  bool                 `yaml:"single_primary,omitempty"`
	StoreResponses bool                 `yaml:"store_responses,omitempty"`
	AllowExposed   bool                 `yaml:"allow_exposed,omitempty"`
	Verbatim       bool                 `yaml:"verbatim,omitempty"`
	Stall          Stall                `yaml:"stall,flow,omitempty"`
	PerHost        map[string]Placement `yaml:"per_host,omitempty"`
	Spares         map[string]gpuList   `yaml:"spares,flow,omitempty"`
}

// Stall has the timeouts after which a server without progress counts as hung. Zero is the default.
type Stall struct {
	Decode  time.Duration `yaml:"decode,omitempty"`
	Prefill time.Duration `yaml:"prefill,omitempty"`
	Idle    time.Duration `yaml:"idle,omitempty"`
}

// Placement is the part of a Model that may differ between hosts.
type Placement struct {
	Command  []string  `yaml:"command,flow,omitempty" input:"command"`
	Env      variables `yaml:"env,omitempty"`
	GPUs     gpuList   `yaml:"gpus,flow,omitempty"`
	Replicas int       `yaml:"replicas,omitempty"`
	Target   string    `yaml:"target,omitempty"`
}

// position is a value in the file, or the closest one that exists. It gives errors their line.
type position struct {
	// file is empty if flags have set the values.
	file, path string
	line       int
	// node is nil if the value is missing.
	node *yaml.Node
}

// key returns the position of a mapping's value.
func (p position) key(name string) position {
	child := position{file: p.file, path: strings.TrimPrefix(p.path+"."+name, "."), line: p.line}
	var values map[string]yaml.Node // the library resolves aliases and merge keys
	if p.node == nil || p.node.Decode(&values) != nil {
		return child
	}
	if value, ok := values[name]; ok {
		child.node = cmp.Or(value.Alias, &value)
		child.line = value.Line
	}
	for i := 0; i < len(p.node.Content); i += 2 {
		if p.node.Content[i].Value == name {
			child.line = p.node.Content[i].Line // a nested value starts on a later line
		}
	}
	return child
}

// item returns the position of a list's item.
func (p position) item(i int) position {
	if p.node != nil && i < len(p.node.Content) {
		p.line = p.node.Content[i].Line
	}
	return p
}

func (p position) errorf(format string, args ...any) error {
	if p.file != "" {
		return fmt.Errorf("%s: line %d: %s: %w", p.file, p.line, p.path, fmt.Errorf(format, args...))
	}
	flag := "--" + strings.ReplaceAll(p.path[strings.LastIndex(p.path, ".")+1:], "_", "-")
	return fmt.Errorf("%s: %w",
		strings.Replace(flag, "--command", "the server's command", 1), fmt.Errorf(format, args...))
}

// parseFile decodes a file, and checks the values that do not depend on a host.
func parseFile(name string, text []byte) (f File, root position, err error) {
	var doc yaml.Node
	if len(text) > maxFileBytes {
		return f, root, fmt.Errorf("%s is larger than %d bytes", name, maxFileBytes)
	}
	if err := cmp.Or(input.DecodeYAML(text, &f), yaml.Unmarshal(input.Text(text), &doc)); err != nil {
		if before, _, fenced := strings.Cut("\n"+string(input.Text(text)), "\n```"); fenced {
			err = fmt.Errorf("line %d: remove the lines with ```, which are Markdown", strings.Count(before, "\n")+1)
		} else if yaml.Unmarshal(input.Text(text), &doc) != nil {
			err = cmp.Or(explainCommandSyntax(string(text)), err)
		}
		return f, root, fmt.Errorf("%s: %w", name, err)
	}
	root = (position{file: name, line: 1})
	if len(doc.Content) > 0 {
		root.node = doc.Content[0]
	}
	if err := f.check(root); err != nil {
		return f, root, err
	}
	for _, group := range f.groups(root) {
		m := f.Models[group]
		if err := m.normalize(group, root.key("models").key(group)); err != nil {
			return f, root, err
		}
		f.Models[group] = m
	}
	return f, root, nil
}

// groups returns the keys of Models in the order of the file.
func (f File) groups(root position) []string {
	groups := slices.Sorted(maps.Keys(f.Models))
	lines := map[string]int{}
	for _, group := range groups {
		lines[group] = root.key("models").key(group).line
	}
	slices.SortStableFunc(groups, func(a, b string) int { return lines[a] - lines[b] })
	return groups
}

var pathPattern = regexp.MustCompile(
	`^(?:(?:GET|POST|PUT|PATCH|DELETE):)?(?:(?:/(?:[\w-][\w.-]*|\*))+(?:/\*\*)?|/\*\*|/)$`,
)

func (f *File) check(root position) error {
	f.Profile = input.Keyword(f.Profile)
	_, badProfile := election.ProfileByName(cmp.Or(f.Profile, election.Lan.Name))
	s3 := f.backsUpToS3()
	badPath := slices.IndexFunc(f.AllowPaths, func(path string) bool { return !pathPattern.MatchString(path) })
	backupDir := strings.TrimPrefix(f.BackupTo, "file://") + "/"
	switch {
	case f.Version != 0 && f.Version != fileVersion:
		return root.key("version").errorf("this hactl reads version %d, not %d: upgrade it", fileVersion, f.Version)
	case len(f.Hosts) == 0:
		return root.key("hosts").errorf("it is required: list the hosts that run a model server")
	case len(f.Models) == 0:
		return root.key("models").errorf("it is required: describe at least one model")
	case f.VIP != "" && !f.vip().IsGlobalUnicast():
		return root.key("vip").errorf("%q is not a free IP address in the hosts' subnet, such as 10.0.0.100", f.VIP)
	case (f.GateTLS.Cert == "") != (f.GateTLS.Key == ""):
		return root.key("gate_tls").errorf("it needs both cert and key")
	case badProfile != nil:
		return root.key("profile").errorf("%w", badProfile)
	case badPath >= 0:
		return root.key("allow_paths").item(badPath).errorf("write %q like /predict, POST:/models/*/run or GET:/ui/**",
			f.AllowPaths[badPath])
	case !s3 && f.S3Endpoint != "":
		return root.key("s3_endpoint").errorf("the S3 settings need --backup-to s3://BUCKET/PREFIX")
	case f.BackupTo == "":
		return nil
	case !s3 && (backupDir[0] != '/' || strings.HasPrefix(backupDir, dataDir+"/")):
		return root.key("backup_to").errorf("use s3://BUCKET/PREFIX, or an absolute path on the hosts outside %s",
			dataDir)
	}
	return nil
}

// vip is the virtual address without its prefix length. It is invalid if there is none.
func (f File) vip() netip.Addr {
	if prefix, err := netip.ParsePrefix(f.VIP); err == nil {
		return prefix.Addr()
	}
	addr, _ := netip.ParseAddr(f.VIP)
	return addr.WithZone("")
}

var (
	groupName    = regexp.MustCompile(`^[A-Za-z0-9][\w-]*(?:\.[\w-]+)*$`)
	modelName    = regexp.MustCompile(`^(?:[^\s\pC\pZ*]+\*?|\*)$`)
	modelVersion = regexp.MustCompile(`^[\w.-]+:[\w.-]+$`)
	variableName = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	gpuSet       = regexp.MustCompile(`^(?:(?:0|[1-9]\d{0,2}|(?:GPU|MIG)-[0-9a-f-]{8,36})(?:,|$))+$`)
)

// normalize checks a model, and gives each value one spelling.
func (m *Model) normalize(group string, at position) error {
	m.Preset = input.Keyword(m.Preset, preset.Names()...)
	badName := slices.IndexFunc(m.Names, func(name string) bool { return !modelName.MatchString(name) })
	local := len(m.Command)+len(m.GPUs)+m.Replicas+len(m.PerHost)+len(m.Env)+len(m.Target) > 0
	badStall := verdict.Limits{
		Decode:  m.Stall.Decode,
		Prefill: m.Stall.Prefill,
		Idle:    m.Stall.Idle,
	}.WithDefaults().Validate()
	switch {
	case badStall != nil:
		return at.key("stall").errorf("%s", hastate.Reason(badStall))
	case !groupName.MatchString(group):
		return at.errorf("use letters, digits, '-', '_' and '.' here, and put the name that clients send into names")
	case servers.Of(m.Preset).Generic:
		return at.key("preset").errorf("it is %q: use one of %s",
			m.Preset, strings.Join(servers.InferenceNames(), ", "))
	case badName >= 0:
		return at.key("names").item(badName).errorf(
			"%q is not a model name: it may have no spaces, and * only at its end",
			m.Names[badName],
		)
	case m.Version != "" && (!modelVersion.MatchString(m.Version) || len(m.Version) > hastate.MaxNameBytes):
		return at.key("version").errorf("write %q as NAME:VERSION, as it is registered", m.Version)
	case len(m.URLs) > 0 && local:
		return at.key("urls").errorf(
			"these servers already run: remove command, env, gpus, replicas, target and per_host",
		)
	case len(m.Spares) > 0 && len(m.URLs) > 0:
		return at.key("spares").errorf("a spare needs a command, so it cannot be used with urls")
	case len(m.URLs) == 0 && m.CAFile != "":
		return at.key("ca_file").errorf("it is only for urls")
	case at.key("hosts").node != nil && len(m.Hosts) == 0:
		return at.key("hosts").errorf("the list is empty: remove it to use all hosts, or remove the model")
	}
	base := m.on("")
	if err := base.normalize(at); err != nil {
		return err
	}
	m.Command = base.Command
	m.GPUs = base.GPUs
	for _, host := range slices.Sorted(maps.Keys(m.PerHost)) {
		p := m.PerHost[host]
		if err := p.normalize(at.key("per_host").key(host)); err != nil {
			return err
		}
		m.PerHost[host] = p
	}
	return m.normalizeSpares(at.key("spares"))
}

// on returns the model's placement with the values of one key of PerHost.
func (m Model) on(host string) Placement {
	own := m.PerHost[host]
	p := Placement{Command: m.Command, Env: map[string]string{}, GPUs: m.GPUs, Replicas: m.Replicas}
	maps.Copy(p.Env, m.Env)
	maps.Copy(p.Env, own.Env)
	if len(own.Command) > 0 {
		p.Command = own.Command
	}
	if len(own.GPUs)+own.Replicas > 0 {
		p.GPUs = own.GPUs
		p.Replicas = own.Replicas
	}
	p.Target = cmp.Or(own.Target, m.Target)
	return p
}

func (p *Placement) normalize(at position) (err error) {
	// DecodeYAML gives a string to /bin/sh, which would hide the server's flags.
	node := at.key("command").node
	if node != nil && node.Kind == yaml.ScalarNode && len(p.Command) == 3 && p.Command[2] == node.Value {
		p.Command, err = splitWords(node.Value, node.Style&yaml.LiteralStyle != 0)
		if err != nil {
			return at.key("command").errorf("%w", err)
		}
	}
	if len(p.Command) > 0 && strings.Contains(p.Command[0], "=") { // NAME=VALUE PROGRAM, as in a shell
		p.Command = append([]string{"env"}, p.Command...)
	}
	switch {
	case len(p.Command) > 0 && (p.Command[0] == "" || len(p.Command) == 1 && strings.Contains(p.Command[0], " ")):
		return at.key("command").errorf("%q is not a program: write the command without quotes or brackets around it",
			p.Command[0])
	case strings.Contains(strings.Join(p.Command, ""), "\x00"):
		return at.key("command").errorf("it has a NUL character")
	case at.key("replicas").node != nil && (p.Replicas < 1 || p.Replicas > maxSlot):
		return at.key("replicas").errorf("use 1 to %d servers on each host, and hosts to leave a host out", maxSlot)
	case at.key("gpus").node != nil && len(p.GPUs) == 0:
		return at.key("gpus").errorf("the list is empty: use hosts to leave a host out")
	case len(p.GPUs) > 0 && p.Replicas > 0:
		return at.key("replicas").errorf("gpus already gives one server for each item: remove one of the two")
	}
	for _, name := range slices.Sorted(maps.Keys(p.Env)) {
		if !variableName.MatchString(name) ||
			strings.HasPrefix(name, "HANODE_") ||
			strings.Contains(secretOf(p.Env[name]).Value, "\x00") {
			return at.key("env").key(name).errorf(
				"write NAME: VALUE, with letters, digits and _ in a name that does not begin with HANODE_",
			)
		}
	}
	return p.GPUs.normalize(at.key("gpus"))
}

// normalize checks the items, and joins the GPUs of each by commas.
func (g gpuList) normalize(at position) error {
	var used []string
	for i, set := range g {
		g[i] = strings.NewReplacer("+", ",", " ", "").Replace(set)
		if !gpuSet.MatchString(g[i]) || strings.HasSuffix(g[i], ",") {
			return at.item(i).errorf("%q is not a GPU's number or UUID: %s", set, gpuAdvice)
		}
		for gpu := range strings.SplitSeq(g[i], ",") {
			if slices.Contains(used, gpu) {
				return at.item(i).errorf("GPU %s is listed twice", gpu)
			}
			used = append(used, gpu)
		}
	}
	return nil
}
