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
