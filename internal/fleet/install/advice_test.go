// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/status/revision"
)

// A server's directory has no revision file, so the host's must decide.
func TestNewPlan_NamesTheFileToEdit(t *testing.T) {
	for _, test := range []struct {
		model   string
		inFleet bool
		want    string
	}{
		{"/home/me/model", true, "in fleet.yaml, or open the sandbox with 'systemctl edit hanode@'"},
		{"/home/me/model", false, "in hanode.yaml or node.env,"},
		{"./model", true, "under /opt or /srv in fleet.yaml"},
		{"./model", false, "under /opt or /srv in hanode.yaml"},
	} {
		files := map[string]string{
			provision.ConfigFile:             "node_id: a",
			provision.ServersFile:            "{version: 1, servers: [chat-1]}",
			"chat-1/" + provision.ConfigFile: "child: {command: [server, " + test.model + "]}",
		}
		if test.inFleet {
			files[revision.File] = "{}"
		}
		dir := t.TempDir()
		if err := os.Mkdir(filepath.Join(dir, "chat-1"), 0o700); err != nil {
			t.Fatal(err)
		}
		for name, text := range files {
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}

		accept := func(context.Context, config.Options, io.Writer) error { return nil }
		_, err := NewPlan(t.Context(), dir, accept, io.Discard)
		if err == nil || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}
