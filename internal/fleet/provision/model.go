// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/kinds"
	"github.com/hastate/hastate/internal/engine/tracker"
)

// Model is a group of equal servers. docs/reference/fleet-file.md describes each key.
type Model struct {
	Names          []string             `yaml:"names,flow,omitempty" input:"list"`
	Preset         string               `yaml:"preset"`
	Command        []string             `yaml:"command,flow,omitempty" input:"command"`
	Check          []string             `yaml:"check,flow,omitempty" input:"command"`
	Env            variables            `yaml:"env,omitempty"`
	Health         string               `yaml:"health,omitempty"`
	Paths          []string             `yaml:"paths,flow,omitempty" input:"list"`
	Stateless      []string             `yaml:"stateless,flow,omitempty" input:"list"`
	Shared         bool                 `yaml:"shared,omitempty"`
	Canary         block                `yaml:"canary,flow,omitempty"`
	Hosts          []string             `yaml:"hosts,flow,omitempty" input:"list"`
	Across         hostSets             `yaml:"across,flow,omitempty"`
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
	TrustedNetwork bool                 `yaml:"trusted_network,omitempty"`
	Verbatim       bool                 `yaml:"verbatim,omitempty"`
	Stall          Stall                `yaml:"stall,flow,omitempty"`
	Gate           block                `yaml:"gate,omitempty"`
	Instance       block                `yaml:"instance,omitempty"`
	Node           block                `yaml:"node,omitempty"`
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
	Gate     block     `yaml:"gate,omitempty"`
	Instance block     `yaml:"instance,omitempty"`
	Node     block     `yaml:"node,omitempty"`
}

var (
	groupName    = regexp.MustCompile(`^[A-Za-z0-9][\w-]*(?:\.[\w-]+)*$`)
	modelName    = regexp.MustCompile(`^(?:[^\s\pC\pZ*]+\*?|\*)$`)
	modelVersion = regexp.MustCompile(`^[\w.-]+:[\w.-]+$`)
	variableName = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	// gpuSet matches GPUs' numbers or UUIDs, each followed by a comma or by the end.
	gpuSet = regexp.MustCompile(`^(?:(?:0|[1-9]\d{0,2}|(?:GPU|MIG)-[0-9a-f-]{8,36})(?:,|$))+$`)
)

// preset returns the preset that a model names or implies, or "".
func (m *Model) preset() string { return cmp.Or(kinds.ParseName(m.Preset), m.impliedPreset()) }

// normalize checks a model, and gives each value one spelling.
func (m *Model) normalize(group string, at position) error {
	m.Preset = m.preset()
	if err := m.checkValues(group, at); err != nil {
		return err
	}
	if err := m.checkOwnKeys(at); err != nil {
		return err
	}
	if err := cmp.Or(m.checkAcross(at), m.checkCombinations(at), m.normalizeStateful(at)); err != nil {
		return err
	}

	// Normalize the values for all hosts, and then each override.
	shared := m.placementOn("")
	if err := shared.normalize(at); err != nil {
		return err
	}
	m.Command = shared.Command
	m.GPUs = shared.GPUs

	for _, host := range slices.Sorted(maps.Keys(m.PerHost)) {
		override := m.PerHost[host]
		if err := override.normalize(at.key("per_host").key(host)); err != nil {
			return err
		}
		m.PerHost[host] = override
	}
	return m.normalizeSpares(at.key("spares"))
}

// checkValues checks the values that are valid or invalid by themselves.
func (m *Model) checkValues(group string, at position) error {
	limits := tracker.Limits{Decode: m.Stall.Decode, Prefill: m.Stall.Prefill, Idle: m.Stall.Idle}
	if err := limits.WithDefaults().Validate(); err != nil {
		return at.key("stall").errorf("%s", hastate.Reason(err))
	}
	if !groupName.MatchString(group) {
		return at.errorf("use letters, digits, '-', '_' and '.' here, and put the name that clients send into names")
	}
	if m.Preset == "" {
		return at.key("preset").errorf("it is missing: use one of %s, or for a server of your own "+
			"list its paths instead, as in stateless: [/predict]", strings.Join(kinds.InferenceNames(), ", "))
	}
	if !slices.Contains(presetNames(), m.Preset) {
		return at.key("preset").errorf("it is %q: use one of %s, or for a server of your own one of %s",
			m.Preset, strings.Join(kinds.InferenceNames(), ", "), strings.Join(ownPresets, ", "))
	}
	for i, name := range m.Names {
		if !modelName.MatchString(name) {
			return at.key("names").item(i).errorf(
				"%q is not a model name: it may have no spaces, and * only at its end", name)
		}
	}
	validVersion := modelVersion.MatchString(m.Version) && len(m.Version) <= hastate.MaxNameBytes
	if m.Version != "" && !validVersion {
		return at.key("version").errorf("write %q as NAME:VERSION, such as llama:v2", m.Version)
	}
	return nil
}

// checkCombinations refuses keys that contradict each other, and a model without hosts.
func (m *Model) checkCombinations(at position) error {
	remote := len(m.URLs) > 0
	hasLocalKeys := len(m.Command)+len(m.GPUs)+m.Replicas+len(m.Env)+len(m.Target) > 0
	for _, override := range m.PerHost {
		if len(override.Command)+len(override.GPUs)+override.Replicas+len(override.Env)+len(override.Target) > 0 {
			hasLocalKeys = true
		}
	}
	switch {
	case remote && hasLocalKeys:
		return at.key("urls").errorf(
			"these servers already run: remove command, env, gpus, replicas and target")
	case remote && len(m.Spares) > 0:
		return at.key("spares").errorf("a spare needs a command, so it cannot be used with urls")
	case len(m.Check) > 0 && !m.hasCommand():
		return at.key("check").errorf("it is only for a server that hanode starts: add command")
	case !remote && m.CAFile != "":
		return at.key("ca_file").errorf("it is only for urls")
	case at.key("hosts").present() && len(m.Hosts) == 0:
		return at.key("hosts").errorf("the list is empty: remove it to use all hosts, or remove the model")
	}
	return nil
}

// hasCommand reports whether hanode starts the model's servers on some host.
func (m *Model) hasCommand() bool {
	for _, override := range m.PerHost {
		if len(override.Command) > 0 {
			return true
		}
	}
	return len(m.Command) > 0
}

// placementOn returns the model's placement, with the overrides under one key of PerHost. With ""
// as the key, it has no overrides.
func (m Model) placementOn(hostKey string) Placement {
	override := m.PerHost[hostKey]
	placement := Placement{
		Command:  m.Command,
		Env:      variables{},
		GPUs:     m.GPUs,
		Replicas: m.Replicas,
		Target:   cmp.Or(override.Target, m.Target),
	}
	maps.Copy(placement.Env, m.Env)
	maps.Copy(placement.Env, override.Env)
	if len(override.Command) > 0 {
		placement.Command = override.Command
	}
	// GPUs and replicas both say how many servers there are, so either one overrides both.
	if len(override.GPUs)+override.Replicas > 0 {
		placement.GPUs = override.GPUs
		placement.Replicas = override.Replicas
	}
	return placement
}

// normalize checks a placement, and gives its command and its GPUs one spelling.
func (p *Placement) normalize(at position) error {
	if err := p.normalizeCommand(at.key("command")); err != nil {
		return err
	}

	switch {
	case at.key("replicas").present() && (p.Replicas < 1 || p.Replicas > maxSlot):
		return at.key("replicas").errorf("use 1 to %d servers on each host, and hosts to leave a host out", maxSlot)
	case at.key("gpus").present() && len(p.GPUs) == 0:
		return at.key("gpus").errorf("the list is empty: use hosts to leave a host out")
	case len(p.GPUs) > 0 && p.Replicas > 0:
		return at.key("replicas").errorf("gpus already gives one server for each item: remove one of the two")
	}

	for _, name := range slices.Sorted(maps.Keys(p.Env)) {
		validName := variableName.MatchString(name) && !strings.HasPrefix(name, "HANODE_")
		hasNUL := strings.Contains(secretOf(p.Env[name]).Value, "\x00")
		if !validName || hasNUL {
			return at.key("env").key(name).errorf(
				"write NAME: VALUE, with letters, digits and _ in a name that does not begin with HANODE_")
		}
	}
	return p.GPUs.normalize(at.key("gpus"))
}

// normalizeCommand turns the command into a program and its arguments.
func (p *Placement) normalizeCommand(at position) (err error) {
	// DecodeYAML turns a string into [/bin/sh, -c, STRING], which would hide the server's flags.
	isString := at.present() && at.node.Kind == yaml.ScalarNode
	if isString && len(p.Command) == 3 && p.Command[2] == at.node.Value {
		hasLines := at.node.Style&yaml.LiteralStyle != 0
		p.Command, err = splitWords(at.node.Value, hasLines)
		if err != nil {
			return at.errorf("%w", err)
		}
	}
	if len(p.Command) == 0 {
		return nil
	}

	// As in a shell, NAME=VALUE may precede the program.
	if strings.Contains(p.Command[0], "=") {
		p.Command = append([]string{"env"}, p.Command...)
	}

	program := p.Command[0]
	isWholeLine := len(p.Command) == 1 && strings.Contains(program, " ")
	if program == "" || isWholeLine {
		return at.errorf("%q is not a program: write the command without quotes or brackets around it", program)
	}
	if strings.Contains(strings.Join(p.Command, ""), "\x00") {
		return at.errorf("it has a NUL character")
	}
	return nil
}

// gpuList has one item for each server, with that server's GPUs.
type gpuList []string

const gpuAdvice = "[0, 1] is two servers, and [0+1] one server on two GPUs"

// DecodeForm implements input.SeveralForms. It refuses CUDA's form 0,1, which is ambiguous here.
func (g *gpuList) DecodeForm(node *yaml.Node, decode func(*yaml.Node, any)) error {
	if node.Kind != yaml.SequenceNode {
		return fmt.Errorf("expected a list of GPUs' numbers: %s", gpuAdvice)
	}
	decode(node, (*[]string)(g))
	return nil
}

// normalize checks the items, and separates the GPUs within each by commas.
func (g gpuList) normalize(at position) error {
	var used []string
	for i, written := range g {
		g[i] = strings.NewReplacer("+", ",", " ", "").Replace(written)
		if !gpuSet.MatchString(g[i]) || strings.HasSuffix(g[i], ",") {
			return at.item(i).errorf("%q is not a GPU's number or UUID: %s", written, gpuAdvice)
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
