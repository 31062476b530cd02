// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/node"
)

// optionsOf returns the options of a file with this text, and of the flags.
func optionsOf(t *testing.T, text, flags string) Options {
	t.Helper()
	file := filepath.Join(t.TempDir(), "hanode.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	given := pflag.NewFlagSet("run", pflag.ContinueOnError)
	BindFlags(given, new(Default()), &Instance{})
	if err := given.Parse(strings.Fields(flags)); err != nil {
		t.Fatal(err)
	}
	o, err := Load(file, func(string) (string, bool) { return "", false }, given)
	if err != nil {
		t.Fatal(err)
	}
	return o.Normalized()
}

// choices are the settings whose defaults depend on the server.
type choices struct {
	Protects, BuffersText, RewritesHost, Blind bool
}

func choicesOf(cfg node.Config) choices {
	return choices{
		Protects:     cfg.Gate.Protect || cfg.Gate.ProtectInference,
		BuffersText:  !cfg.Gate.StreamText,
		RewritesHost: cfg.Gate.RewriteHost,
		Blind:        len(cfg.Instances) > 0 && cfg.Instances[0].Attach.Canary.Blind,
	}
}

func TestDefaults_DependOnTheServer(t *testing.T) {
	const local, remote = " --instance-target http://127.0.0.1:1", " --instance-target http://gpu:1"
	for flags, want := range map[string]choices{
		"":                                 {Protects: true}, // a witness
		"--instance-kind vllm" + local:     {Protects: true},
		"--instance-kind vllm" + remote:    {Protects: true, RewritesHost: true},
		"--instance-kind ollama" + local:   {Protects: true, Blind: true},
		"--instance-kind rayserve" + local: {},
		"--instance-kind http" + local:     {Protects: true}, // for other groups

		"--instance-kind http --instance-fence gate" + local: {Protects: true, Blind: true},
		"--instance-kind ollama --gate-listen=" + local:      {Protects: true},

		"--instance-kind ollama --gate-protect=no --gate-buffer-text --gate-rewrite-host=false " +
			"--instance-canary-blind=false" + remote: {BuffersText: true},
	} {
		cfg, err := NodeConfig(optionsOf(t, "gate: {listen: '127.0.0.1:2'}", flags), io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		if got := choicesOf(cfg); got != want || cfg.Gate.InferenceResume != resume.Always {
			t.Errorf("%s: got %+v and resume %q, want %+v", flags, got, cfg.Gate.InferenceResume, want)
		}
	}
}

func TestValidateAccess(t *testing.T) {
	const (
		needsKeys       = `"open: true"`
		needsRecipients = `"unencrypted: true"`
	)
	for text, want := range map[string]string{
		"gate: {listen: '127.0.0.1:1'}":           "",
		"gate: {listen: 'localhost:1'}":           "",
		"gate: {listen: ':1'}":                    needsKeys,
		"gate: {listen: '10.0.0.1:1'}":            needsKeys,
		"gate: {listen: ':1', open: true}":        "",
		"gate: {listen: ':1', api_keys_file: k}":  "",
		"backup: {to: 's3://b'}":                  needsRecipients,
		"backup: {to: /proc/share}":               needsRecipients, // it is no disk of this host
		"backup: {to: /dev/shm/not/there/yet}":    "",
		"backup: {to: 's3://b', recipients: [a]}": "",
		"backup: {to: 's3://b', unencrypted: on}": "",
	} {
		err := optionsOf(t, text, "").ValidateAccess()
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", text, err, want)
		}
	}
}

func TestAppGate_NeedsKeys(t *testing.T) {
	for gate, want := range map[*AppGate]bool{
		{Listen: "127.0.0.1:1"}:    false,
		{Listen: ":1"}:             true,
		{Listen: ":1", Open: true}: false,
	} {
		if gate.NeedsKeys() != want {
			t.Errorf("%+v: want %v", gate, want)
		}
	}
}
