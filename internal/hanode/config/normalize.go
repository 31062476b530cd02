// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"cmp"
	"slices"
	"strings"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/kinds"
)

// Normalized returns the options with enum values, addresses and URLs in their canonical form,
// whichever source they came from.
func (o Options) Normalized() Options {
	for _, keyword := range []*string{&o.Profile, &o.LogStore, &o.Log.Level, &o.Log.Format, &o.Child.Restart} {
		*keyword = input.Keyword(*keyword)
	}
	if o.Log.Level == "warning" {
		o.Log.Level = "warn"
	}
	for _, address := range []*string{
		&o.Listen, &o.Advertise, &o.HTTPListen, &o.APIListen, &o.Gate.Listen, &o.Gate.Advertise,
	} {
		*address = input.Address(*address)
	}
	o.Join = input.List(strings.Join(o.Join, ",")) // an item of a YAML list may be a list itself
	for i, address := range o.Join {
		o.Join[i] = input.Address(address)
	}
	o.Gate.Resume = string(resumeMode(o.Gate.Resume))
	o.Gate.Routes = slices.Clone(o.Gate.Routes)
	for i, route := range o.Gate.Routes {
		o.Gate.Routes[i].Resume = resumeMode(string(route.Resume))
	}
	o.Instances = slices.Clone(o.Instances)
	for i := range o.Instances {
		in := &o.Instances[i]
		in.Kind = kinds.ParseName(in.Kind)
		in.Fence = input.Keyword(in.Fence)
		in.Target = kinds.Target(in.Kind, in.Target)
		if o.Gate.Listen != "" { // without a gate the address is free text for clients
			in.Address = input.Address(in.Address)
			in.GRPC = cmp.Or(input.Address(in.GRPC),
				kinds.Of(in.Kind).GRPC.Address(cmp.Or(in.Address, AddressOf(in.Target)), o.Child.Command))
		}
	}
	return o
}

// resumeMode also accepts false, into which Helm and other YAML 1.1 tools turn an unquoted off.
func resumeMode(text string) resume.Mode {
	if text = input.Keyword(text); text == "false" {
		return resume.Never
	}
	return resume.Mode(text)
}
