// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/hanode/config"
)

// writeConfig writes a configuration file.
func writeConfig(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "hanode.yaml")
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// load is what `hanode run` makes of a file, an environment and flags.
func load(t *testing.T, file string, env map[string]string, args ...string) (config.Options, error) {
	t.Helper()
	path := ""
	if file != "" {
		path = writeConfig(t, []byte(file))
	}
	bound, in := config.Default(), config.Instance{}
	fs := pflag.NewFlagSet("run", pflag.ContinueOnError)
	config.BindFlags(fs, &bound, &in)
	if err := fs.Parse(args); err != nil {
		t.Fatal(err)
	}
	return config.Load(path, func(name string) (string, bool) {
		v, ok := env[name]
		return v, ok
	}, fs)
}
