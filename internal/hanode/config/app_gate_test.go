// SPDX-License-Identifier: Apache-2.0

package config

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/spf13/pflag"
)

// Flags override the file, which overrides the defaults. Only the file's paths are in the bundle.
func TestLoadAppGate_Precedence(t *testing.T) {
	bundle := t.TempDir()
	const file = "{members: [a:1], name: file, access_log: true, tls: {cert: c.pem, key: k.pem, ca: ca.pem}}"
	if err := os.WriteFile(filepath.Join(bundle, appGateFile), []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	flags := pflag.NewFlagSet("gate", pflag.ContinueOnError)
	DefineAppGateFlags(flags)
	if err := flags.Parse([]string{"--members=b:2/,c:3", "--access-log=no", "--tls-ca=own.pem"}); err != nil {
		t.Fatal(err)
	}

	got, err := LoadAppGate(bundle, flags)
	want := AppGate{
		Listen:      "127.0.0.1:7080",
		Members:     []string{"b:2", "c:3"},
		TLS:         TLS{Cert: filepath.Join(bundle, "c.pem"), Key: filepath.Join(bundle, "k.pem"), CA: "own.pem"},
		Name:        "file",
		StopTimeout: 10 * time.Minute,
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%v\ngot  %+v\nwant %+v", err, got, want)
	}
}
