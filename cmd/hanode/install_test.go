// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/fleet/install"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
)

func provisioned(t *testing.T, s provision.Settings, hosts ...string) *provision.Plan {
	t.Helper()
	plan, err := provision.NewPlan(provision.Request{
		Settings:     s,
		AllowExposed: true,
		Dir:          t.TempDir(),
		Hosts:        hosts,
		Witnesses:    []string{"127.0.0.3"},
	})
	if err == nil {
		err = plan.Write()
	}
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func TestInitConfig_IsValid(t *testing.T) {
	command := []string{
		"true", "--port=9000", "null", "010", "no", "", "--", "a, b", `{"k": "#\n"}`, "two\nlines", "é\t*x",
		"2026-01-01", "--enable-metrics",
	}
	for i, name := range slices.DeleteFunc(preset.Names(), func(name string) bool {
		return !adapter.IsInferencePreset(name)
	}) {
		s := provision.Settings{
			Preset:   name,
			Command:  command,
			BackupTo: t.TempDir(),
			VIP:      []string{"", "192.0.2.100/24"}[i%2],
		}
		plan := provisioned(t, s, "GPU1.test", "[::1]")
		for _, h := range plan.Hosts {
			file, o := plan.Path(h.ID, provision.ConfigFile), config.Options{}
			if code, _, stderr := hanode("config", "check", "-c", file); code != exitOK || stderr != "" {
				t.Errorf("%s on %s: %s", name, h.ID, stderr)
			}
			if h.Witness {
				continue
			}
			file = plan.Path(h.ID, "default-1", provision.ConfigFile)
			if code, _, stderr := hanode("config", "check", "-c", file); code != exitOK || stderr != "" {
				t.Errorf("%s on %s: %s", name, h.ID, stderr)
			}
			err := config.ReadFile(file, &o)
			if err != nil || !slices.Equal(o.Child.Command, command) ||
				o.Instances[0].Target != "http://127.0.0.1:9000" {
				t.Errorf("%s on %s: %q, %+v, %v", name, h.ID, o.Child.Command, o.Instances, err)
			}
		}
	}
}

func TestInstall_Refused(t *testing.T) {
	dir := func(command ...string) string {
		return provisioned(t, provision.Settings{Preset: "vllm", Command: command}, "127.0.0.2").Path("127.0.0.2")
	}
	for want, dir := range map[string]string{
		"has the CA key":       filepath.Dir(dir()),
		"hanode.yaml: no such": t.TempDir(),
		"no-such-server":       dir("no-such-server"),
		"hides /home/me/model": dir("true", "--model=/home/me/model"),
		"./model is relative":  dir("true", "--model=./model"),
		"~/model is relative":  dir("true", "--model", "~/model"),
		"bin/vllm is relative": dir("venv/bin/vllm", "serve", "org/model"),
	} {
		_, err := install.NewPlan(t.Context(), dir, checkOptions, io.Discard)
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
