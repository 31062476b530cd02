// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/status/revision"
)

// maxConfigBytes bounds the configuration file.
const maxConfigBytes = 1 << 20

// EnvPrefix is what the names of all variables begin with.
const EnvPrefix = "HANODE_"

// EnvName is the environment variable of a flag.
func EnvName(flag string) string {
	return EnvPrefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// Default returns the options of a node without a file, variables or flags.
func Default() Options {
	var o Options
	NodeSettings.setDefaults(&o)
	return o
}

// BindFlags defines the flags of a node over o. The instance flags describe the one instance beside
// the node; several need the file.
func BindFlags(fs *pflag.FlagSet, o *Options, in *Instance) {
	for s := range NodeSettings.All() {
		if s.isOfInstance() {
			s.bind(fs, in)
		} else {
			s.bind(fs, o)
		}
	}
	input.Flags(fs)
}

// instanceFlags returns the flags that describe the one instance.
func instanceFlags() (names []string) {
	for s := range NodeSettings.All() {
		if s.isOfInstance() && s.Flag != "" {
			names = append(names, s.Flag)
		}
	}
	return names
}

// Load merges defaults, the file, the environment and the flags that were
// given, in this order.
func Load(file string, getenv func(string) (string, bool), given *pflag.FlagSet) (Options, error) {
	o := Default()
	if file != "" {
		if err := ReadFile(file, &o); err != nil {
			return o, err
		}
		o.FindFilesIn(filepath.Dir(file))
		// Only a fleet's host has one.
		o.FleetRevision, _ = os.ReadFile(filepath.Join(filepath.Dir(file), revision.File))
		_, err := os.Stat(filepath.Join(filepath.Dir(file), "..", revision.File))
		o.FleetServer = err == nil
	}
	if len(o.Instances) > 1 {
		return o, mergeFlags(&o, &Instance{}, getenv, given, true)
	}
	var in Instance
	if len(o.Instances) == 1 {
		in = o.Instances[0]
	}
	if err := mergeFlags(&o, &in, getenv, given, false); err != nil {
		return o, err
	}
	if in.Kind == "" && in.Target == "" && in.Address == "" {
		for _, name := range instanceFlags() {
			if f := given.Lookup(name); f != nil && f.Changed {
				return o, fmt.Errorf(
					"--%s is given, but no instance: add --instance-kind, --instance-target and --instance-address",
					name,
				)
			}
		}
		o.Instances = []Instance{}
		return o, nil
	}
	o.Instances = []Instance{in}
	return o, nil
}

// InFleet reports whether the node's file was generated from a fleet file.
func (o Options) InFleet() bool { return o.FleetRevision != nil || o.FleetServer }

func mergeFlags(
	o *Options,
	in *Instance,
	getenv func(string) (string, bool),
	given *pflag.FlagSet,
	several bool,
) error {
	fs := pflag.NewFlagSet("options", pflag.ContinueOnError)
	BindFlags(fs, o, in)
	var errs []error
	set := func(name, value, where string) {
		if several && slices.Contains(instanceFlags(), name) {
			errs = append(errs, fmt.Errorf("%s: the file has several instances: set this option there", where))
			return
		}
		if err := fs.Lookup(name).Value.Set(value); err != nil {
			errs = append(errs, fmt.Errorf("%s: invalid value %q: %w", where, value, err))
		}
	}
	fs.VisitAll(func(f *pflag.Flag) {
		if value, ok := getenv(EnvName(f.Name)); ok {
			set(f.Name, value, EnvName(f.Name))
		}
	})
	given.Visit(func(f *pflag.Flag) {
		if fs.Lookup(f.Name) != nil {
			set(f.Name, f.Value.String(), "--"+f.Name)
		}
	})
	return errors.Join(errs...)
}

// ReadFile decodes a YAML file over o; unknown keys are refused.
func ReadFile(path string, o *Options) error {
	f, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("read config: %w", err)
	}
	defer func() { _ = f.Close() }()
	data, err := io.ReadAll(io.LimitReader(f, maxConfigBytes+1))
	if err != nil {
		return fmt.Errorf("read config %s: %w", path, err)
	}
	if len(data) > maxConfigBytes {
		return fmt.Errorf("config %s is larger than %d bytes", path, maxConfigBytes)
	}
	if err := input.DecodeYAML(data, o); err != nil {
		return fmt.Errorf("config %s: %w", path, err)
	}
	return nil
}
