// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/status/revision"
)

func TestBufferText_IsAChoiceInAFleet(t *testing.T) {
	inFleet := []byte("{}")
	for _, c := range []struct {
		setting  string
		revision []byte
		streams  bool
	}{
		{"", nil, false},
		{"buffer_text: false", nil, true},
		{"", inFleet, true},
		{"buffer_text: true", inFleet, false},
	} {
		file := filepath.Join(t.TempDir(), "hanode.yaml")
		text := "{node_id: n1, data_dir: d, bootstrap_expect: 1, gate: {listen: '127.0.0.1:1', " + c.setting + "}}"
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		options := Default()
		if err := ReadFile(file, &options); err != nil {
			t.Fatal(err)
		}
		options.FleetRevision = c.revision
		cfg, err := NodeConfig(options, io.Discard)
		if err != nil || cfg.Gate.StreamText != c.streams {
			t.Errorf("%+v: StreamText is %v, error %v", c, cfg.Gate.StreamText, err)
		}
	}
}

func TestBufferText_IsOffAtEveryNodeOfAFleet(t *testing.T) {
	root := t.TempDir()
	files := fstest.MapFS{"host/" + revision.File: {Data: []byte("{}")}}
	buffers := map[string]bool{"host/hanode.yaml": false, "host/chat-1/hanode.yaml": false, "other/hanode.yaml": true}
	for name := range buffers {
		files[name] = &fstest.MapFile{Data: []byte("node_id: n1")}
	}
	if err := os.CopyFS(root, files); err != nil {
		t.Fatal(err)
	}

	noVariables := func(string) (string, bool) { return "", false }
	for name, want := range buffers {
		options, err := Load(filepath.Join(root, name), noVariables, pflag.NewFlagSet("", pflag.ContinueOnError))
		if err != nil || options.buffersText() != want {
			t.Errorf("%s: buffer_text is %v, error %v", name, options.buffersText(), err)
		}
	}
}
