// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/fleet/install"
	"github.com/hastate/hastate/internal/hanode/config"
)

func TestConfinementOf(t *testing.T) {
	o := config.Options{NodeID: "h-chat-1", DataDir: "/var/lib/hanode-servers/chat-1"}
	o.TLS.Key = "/srv/certs/n1.key"
	o.Gate.APIKeysFile = "/etc/hanode/client-keys"
	o.Backup.To = "file:///mnt/backups"
	o.S3.CredentialsFile = "/srv/s3"
	o.Instances = []config.Instance{{KeyFile: "/srv/own-api-key"}}
	o.Child.Confine = new(true)
	o.Child.Command = []string{
		"/mnt/backups/venv/bin/serve", "--model=/var/lib/hanode/models/{version}.gguf",
		"/var/lib/hanode", "/mnt/backups", o.TLS.Key,
	}

	policy := confinementOf(o)
	for path, hidden := range map[string]bool{
		"/var/lib/hanode/state.db":                       true,
		"/var/lib/hanode-servers/chat-1/state.db":        true,
		"/var/lib/hanode-servers/other-1/server-tls/key": true,
		install.KeyDir + "/nodes/h-chat-1/h-chat-1.key":  true,
		install.ServerKeyDir("h-other-1") + "/other.key": true,
		"/srv/certs/n1.key":                              true,
		"/srv/s3":                                        true,
		"/mnt/backups/latest":                            true,
		install.ServerKeyDir("h-chat-1") + "/chat.key":   false,
		"/var/lib/hanode-servers/chat-1/server-tls/key":  false,
		"/var/lib/hanode/models/v2.gguf":                 false,
		"/var/cache/hanode/.cache":                       false,
		"/mnt/backups/venv/lib/torch":                    false,
		"/srv/own-api-key":                               false,
		"/etc/hanode/client-keys":                        false,
		"/dev/nvidiactl":                                 false,
	} {
		if policy.Hides(path) != hidden {
			t.Errorf("%s is hidden: %v", path, !hidden)
		}
	}

	o.Child.Hide = []string{"/etc/hanode/config"}
	o.Child.Confine = nil
	t.Setenv("HACTL_CONFIG", "/etc/hanode/config/hactl.yaml")
	if names := withheldVariables(o, confinementOf(o)); !slices.Contains(names, "HACTL_CONFIG") {
		t.Errorf("the server gets the node's context: only %q are withheld", names)
	}
	o.Child.Confine = new(false)
	if confinementOf(o) != nil {
		t.Error("child.confine does not turn it off")
	}
}
