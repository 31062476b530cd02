// SPDX-License-Identifier: Apache-2.0

package config

import (
	"io"
	"os"
	"path/filepath"
	"testing"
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
