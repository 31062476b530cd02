// SPDX-License-Identifier: Apache-2.0

// Package features times each feature through each interface that users call, on a fleet that
// "hactl up" runs. It does so at three sizes, to show what grows faster than its input.
package features

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
)

// Size has the amounts of one run. The Python side gets it as JSON.
type Size struct {
	Name string
	// Sessions is how many are written, listed, backed up and deleted.
	Sessions int
	// ValueBytes is the size of the value in a single put or get.
	ValueBytes int
	// Watches is how many one client has open.
	Watches int
	// Items is the length of a conversation.
	Items int
	// Turns is the length of a chain of stored responses, and of a LangGraph chat.
	Turns int
	// Versions is how many model versions are registered.
	Versions int
	// ModelBytes is the size of the model whose digest is computed.
	ModelBytes int64
	// Changes is how many changes of primary the history has.
	Changes int
	// Keys is how many client keys fleet.yaml has.
	Keys int
	// Hosts is how many hosts, with GPUs servers each, the file for "hactl init" has.
	Hosts int
	GPUs  int
}

// Sizes are a small input, a large one, and ten times that.
var Sizes = []Size{
	{
		Name: "small", Sessions: 100, ValueBytes: 100, Watches: 10, Items: 10, Turns: 3,
		Versions: 10, ModelBytes: 1e6, Changes: 2, Keys: 1, Hosts: 2, GPUs: 1,
	},
	{
		Name: "large", Sessions: 3000, ValueBytes: 6000, Watches: 500, Items: 500, Turns: 30,
		Versions: 500, ModelBytes: 50e6, Changes: 20, Keys: 100, Hosts: 3, GPUs: 4,
	},
	{
		Name: "tenfold", Sessions: 30_000, ValueBytes: 60_000, Watches: 5000, Items: 5000, Turns: 300,
		Versions: 5000, ModelBytes: 500e6, Changes: 200, Keys: 1000, Hosts: 15, GPUs: 8,
	},
}

// A part measures a group of features. It needs no other part.
type part struct {
	name    string
	measure func(*run)
}

var parts = []part{
	{"sessions", (*run).sessions},
	{"backups", (*run).backups},
	{"conversations", (*run).conversations},
	{"models", (*run).models},
	{"operations", (*run).operations},
	{"files", (*run).files},
}

// PartNames returns what Options.Parts may have.
func PartNames() (names []string) {
	for _, p := range parts {
		names = append(names, p.name)
	}
	return names
}

// Options say what to measure.
type Options struct {
	// Bin has hanode and hactl.
	Bin string
	// Python is the interpreter.
	Python string
	// Dir is where the fleets' directories are created.
	Dir   string
	Sizes []Size
	Parts []string
	// Progress gets a line for each measurement.
	Progress io.Writer
}

// Run measures until the first failure. The fleet's ports are fixed, so they must be free.
func Run(ctx context.Context, o Options) (results []Result, err error) {
	for _, size := range o.Sizes {
		r := &run{Options: o, ctx: ctx, size: size}
		err = r.all()
		results = append(results, r.results...)
		if err != nil {
			return results, fmt.Errorf("size %s: %w", size.Name, err)
		}
	}
	return results, nil
}

// run measures one size. After the first error, its further steps do nothing.
type run struct {
	Options
	fleet

	ctx     context.Context
	size    Size
	results []Result
	err     error
}

func (r *run) all() (err error) {
	r.dir, err = os.MkdirTemp(r.Dir, "hastate-bench-features-")
	if err != nil {
		return err
	}
	printHeading(r.Progress, r.size)

	r.prepare(inProcess(r.writeFleet))
	r.once("Start a fleet", viaHactl, inProcess(r.startFleet))
	r.prepare(inProcess(r.connect))
	for _, p := range parts {
		if slices.Contains(r.Parts, p.name) {
			p.measure(r)
		}
	}
	return errors.Join(r.err, r.stopFleet(), os.RemoveAll(r.dir))
}
