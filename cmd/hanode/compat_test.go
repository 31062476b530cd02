// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/hanode/demo"
	"github.com/hastate/hastate/internal/testutil/compat"
)

func TestCompat_Flags(t *testing.T) { compat.Check(t, "hanode-flags", compat.Flags(newRoot())) }

func TestCompat_ConfigKeys(t *testing.T) {
	compat.Check(t, "hanode-config", compat.Fields[config.Options]("yaml", ""))
	compat.Check(t, "app-gate-config", compat.Fields[config.AppGate]("yaml", ""))
}

func TestCompat_JSON(t *testing.T) {
	compat.Check(t, "hanode-json", compat.Fields[demo.Result]("json", "demo "))
}

func TestCompat_Environment(t *testing.T) {
	var read []string
	lookup := func(name string) (string, bool) {
		read = append(read, name)
		return "", false
	}
	if _, err := config.Load("", lookup, pflag.NewFlagSet("", pflag.ContinueOnError)); err != nil {
		t.Fatal(err)
	}
	t.Setenv("HANODE_CONFIG", "from-environment.yaml")
	if newRunCommand().Flag("config").Value.String() == "from-environment.yaml" {
		read = append(read, "HANODE_CONFIG")
	}
	compat.Check(t, "hanode-environment", read)
}

func TestCompat_ExitCodes(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, []byte("no_such_key: 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	var lines []string
	for name, args := range map[string][]string{
		"success":             {"version"},
		"unknown command":     {"no-such-command"},
		"unknown flag":        {"run", "--no-such-flag"},
		"invalid config file": {"run", "--config", file},
		"unusable data directory": {
			"run", "--node-id", "n1", "--data-dir", filepath.Join(file, "data"), "--listen", "127.0.0.1:0",
			"--http-listen", "", "--bootstrap-expect", "1",
		},
	} {
		code, _, _ := hanode(args...)
		lines = append(lines, fmt.Sprintf("%d %s", code, name))
	}
	compat.Check(t, "hanode-exit-codes", lines)
}
