// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
)

func TestReadIdentities(t *testing.T) {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	private, public := key.String(), key.Recipient().String()
	for name, c := range map[string]struct{ text, refusal string }{
		"byte order mark": {text: "\ufeff# comment\r\n" + private + "\r\n"},
		"UTF-16":          {text: "\xff\xfe" + strings.Join(strings.Split(private, ""), "\x00") + "\x00"},
		"indented":        {text: "  # comment\n \n\t" + private + " \n"},
		"public key":      {public + "\n", "has a public key"},
		"encrypted":       {"age-encryption.org/v1\n-> scrypt", "is encrypted"},
		"truncated":       {private[:40], "must have the private key"},
		"empty":           {"", "must have the private key"},
		"too large":       {private + strings.Repeat("\n", maxIdentityBytes), "larger than"},
	} {
		path := filepath.Join(t.TempDir(), "key")
		if err := os.WriteFile(path, []byte(c.text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := readIdentities(path)
		if c.refusal == "" {
			if len(got) != 1 || got[0].(*age.X25519Identity).String() != private {
				t.Errorf("%s: %d keys, %v", name, len(got), err)
			}
		} else if err == nil ||
			!strings.Contains(err.Error(), c.refusal) ||
			strings.Contains(err.Error(), private[16:30]) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
