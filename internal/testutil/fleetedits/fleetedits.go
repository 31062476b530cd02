// SPDX-License-Identifier: Apache-2.0

// Package fleetedits generates an operator's edits of a fleet file, for the tests of "hactl apply".
//
// The hosts 10.0.0.1 to 10.0.0.4 must exist, and have /opt/vllm, which must exit if an argument
// contains "broken". The name "witness" must lead to 10.0.0.3, and "nowhere" to no host.
package fleetedits

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// Edit is one version of the file, and what happens to its apply.
type Edit struct {
	Name string
	// Wrong is set if the file has a mistake.
	Wrong bool
	// Interrupt is the share of a long run after which the operator presses Ctrl-C, or 0.
	Interrupt float64
	Fleet
}

// Fleet is the content of a file.
type Fleet struct {
	// Hosts has the last bytes of the GPU hosts' addresses.
	Hosts []int
	// Weights is the directory under /srv that the model chat loads, and its version.
	Weights string

	witness     string
	program     string
	flag        string
	hasVersion  bool
	placeholder bool
	secondModel bool
}

// File returns the text of fleet.yaml.
func (f Fleet) File() string {
	var hosts []string
	for _, host := range f.Hosts {
		hosts = append(hosts, fmt.Sprint("10.0.0.", host))
	}
	weights := f.Weights
	if f.hasVersion && f.placeholder {
		weights = "{version}"
	}
	text := fmt.Sprintf("hosts: [%s]\nwitness: %s\nprofile: wan\nmodels:\n", strings.Join(hosts, ", "), f.witness)
	text += fmt.Sprintf("  chat:\n    preset: vllm\n    command: %s serve /srv/%s %s\n", f.program, weights, f.flag)
	if f.hasVersion {
		text += "    version: m:" + f.Weights + "\n"
	}
	if f.secondModel {
		text += "  code: {preset: vllm, command: /opt/vllm serve /srv}\n"
	}
	return text
}

// Sequence returns a correct first file, count random edits, and the last correct file once more.
func Sequence(seed uint64, count int) []Edit {
	random := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // it must be repeatable
	current := Fleet{
		Hosts: []int{1, 2}, Weights: "v0", witness: "10.0.0.3", program: "/opt/vllm",
		hasVersion: random.IntN(3) > 0, placeholder: random.IntN(2) > 0,
	}
	previous := current
	edits := []Edit{{Name: "first", Fleet: current}}
	for range count {
		edit := Edit{Fleet: current}
		switch choice := random.IntN(10); {
		case choice < 3:
			edit.Name = edit.makeMistake(random)
			edit.Wrong = true
		case choice < 5:
			edit = Edit{Name: "undo", Fleet: previous}
		case choice < 6:
			edit.Name = edit.change(random) + " and " + edit.change(random)
		default:
			edit.Name = edit.change(random)
		}
		if random.IntN(3) == 0 {
			edit.Interrupt = random.Float64()
		}
		edits = append(edits, edit)
		previous = current
		if !edit.Wrong {
			current = edit.Fleet
		}
	}
	return append(edits, Edit{Name: "last", Fleet: current})
}

func (f *Fleet) change(random *rand.Rand) (name string) {
	switch random.IntN(8) {
	case 0:
		f.Hosts = [][]int{{1, 2}, {1, 4}, {2, 4}, {1, 2, 4}}[random.IntN(4)]
		return fmt.Sprint("hosts ", f.Hosts)
	case 1:
		f.flag = fmt.Sprint("--seed=", random.IntN(100))
		return "flag"
	case 2:
		f.secondModel = !f.secondModel
		return "second model"
	case 3:
		f.placeholder = !f.placeholder
		return "placeholder"
	case 4:
		f.hasVersion = !f.hasVersion
		return "version key"
	}
	f.hasVersion = true
	f.Weights = fmt.Sprint("v", random.IntN(10))
	return "version " + f.Weights
}

func (f *Fleet) makeMistake(random *rand.Rand) (name string) {
	switch random.IntN(6) {
	case 0:
		f.flag = "--broken"
		return "bad flag"
	case 1:
		f.program = "/opt/missing/vllm"
		return "missing program"
	case 2:
		f.witness = "witness"
		return "renamed host"
	case 3:
		f.witness = "nowhere"
		return "unknown host"
	}
	f.hasVersion = true
	f.Weights = "broken"
	return "bad version"
}
