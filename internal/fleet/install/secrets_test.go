// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"bytes"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
)

func TestHideSecrets(t *testing.T) {
	const keys = "web: planted-client-key\n"
	files := map[string][]byte{}
	for name, text := range map[string]string{
		"hanode.yaml":        "s3: {credentials_file: s3-credentials}\ngate: {routes: [{fallback_key_file: provider}]}",
		"client-keys":        keys,
		"s3-credentials":     "planted",
		"provider":           "planted",
		"chat-1/hanode.yaml": "instances: [{api_key_file: server-key}]",
		"chat-1/server-key":  "planted",
		"chat-1/node.env":    "HF_TOKEN=planted",
	} {
		files["/etc/hanode/"+name] = []byte(text)
	}
	secret, err := hideSecrets(files, []Unit{HostUnit, "chat-1"})
	if err != nil {
		t.Fatal(err)
	}

	installed := provision.Files{}
	for path, data := range files {
		hasSecret := bytes.Contains(data, []byte("planted")) || strings.HasSuffix(path, config.SecretsFile)
		if mode := secret.file(path, data).Mode; hasSecret != (mode == 0o600) {
			t.Errorf("%s has the mode %o", path, mode)
		}
		installed[strings.TrimPrefix(path, "/etc/hanode/")] = string(data)
	}
	own := config.EncodeSecrets(map[string][]byte{"/etc/hanode/chat-1/server-key": []byte("planted")})
	if got := installed["chat-1/"+config.SecretsFile]; got != string(own) {
		t.Errorf("the server's node gets %s", got)
	}
	installed.RevealKeys()
	if got := installed[provision.GateKeysFile]; got != keys {
		t.Errorf("apply would see the keys %q", got)
	}
}

func TestHideSecrets_AServerCanReadOnlyItsOwnKeys(t *testing.T) {
	files := map[string][]byte{}
	for name, text := range map[string]string{
		"hanode.yaml": "{node_id: h, tls: {key: h.key}, gate: {tls: {key: gate.tls-key}}}",
		"notes-1/hanode.yaml": "{node_id: h-notes-1, tls: {key: h-notes-1.key}, instances: [{api_key_file: server-key}], " +
			"child: {command: [app, /etc/hanode/notes-1/server-key]}}",
		"box-1/hanode.yaml": "{node_id: h-box-1, tls: {key: h-box-1.key}, " +
			"child: {command: [docker, run, -v, '/etc/hanode/box-1:/certs', image]}}",
	} {
		files["/etc/hanode/"+name] = []byte(text)
	}
	places := map[string]string{
		"h.pem":                 "",
		"h.key":                 KeyDir + "/nodes/h/h.key",
		"gate.tls-key":          KeyDir + "/nodes/h/gate.tls-key",
		"notes-1/h-notes-1.key": KeyDir + "/nodes/h-notes-1/h-notes-1.key",
		"notes-1/notes.key":     ServerKeyDir("h-notes-1") + "/notes.key",
		"notes-1/server-key":    ServerKeyDir("h-notes-1") + "/server-key",
		"box-1/h-box-1.key":     KeyDir + "/nodes/h-box-1/h-box-1.key",
		"box-1/box.key":         "", // its container mounts the directory
	}
	for name := range places {
		files["/etc/hanode/"+name] = []byte("content")
	}
	secret, err := hideSecrets(files, []Unit{HostUnit, "notes-1", "box-1"})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range places {
		if got := secret.file("/etc/hanode/"+name, []byte("content")).StoredAt; got != want {
			t.Errorf("%s is stored at %q, not %q", name, got, want)
		}
	}
}
