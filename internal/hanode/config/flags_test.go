// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"reflect"
	"testing"

	"github.com/spf13/pflag"
)

// The list of instance flags is complete, and every flag is explained.
func TestFlags(t *testing.T) {
	o, in := Default(), Instance{}
	fs := pflag.NewFlagSet("run", pflag.ContinueOnError)
	BindFlags(fs, &o, &in)
	known := map[string]bool{}
	for _, name := range instanceFlags {
		known[name] = true
		if fs.Lookup(name) == nil {
			t.Errorf("there is no flag %s", name)
		}
	}
	fs.VisitAll(func(f *pflag.Flag) {
		if f.Usage == "" {
			t.Errorf("--%s is not explained", f.Name)
		}
		before := in
		if f.Value.Type() != "string" {
			return
		}
		if err := f.Value.Set("changed"); err != nil {
			t.Fatal(err)
		}
		if changes := !reflect.DeepEqual(before, in); changes != known[f.Name] {
			t.Errorf("--%s: about the instance %v, listed %v", f.Name, changes, known[f.Name])
		}
	})
}
