// SPDX-License-Identifier: Apache-2.0

package input

import (
	"encoding/pem"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestReadPEM_FindsEveryBlock(t *testing.T) {
	block := func(content string) string {
		return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: []byte(content)}))
	}
	a, b := block("a"), block("b")
	for name, content := range map[string]string{
		"plain":            a + b,
		"byte order marks": byteOrderMark + a + byteOrderMark + b,
		"UTF-16":           string(utf16LE(a + b)),
		"CRLF":             strings.ReplaceAll(a+b, "\n", "\r\n"),
		"CR":               strings.ReplaceAll(a+b, "\n", "\r"),
		"indented":         "  " + strings.ReplaceAll(a+b, "\n", " \n  "),
		"no final newline": strings.TrimSpace(a) + strings.TrimSpace(b),
		"commented out":    a + "# " + strings.ReplaceAll(block("c"), "\n", "\n# ") + "\n" + b,
	} {
		path := filepath.Join(t.TempDir(), "ca.pem")
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		data, err := ReadPEM(path)
		var got []string
		for found, rest := pem.Decode(data); found != nil; found, rest = pem.Decode(rest) {
			got = append(got, string(found.Bytes))
		}
		if err != nil || !slices.Equal(got, []string{"a", "b"}) {
			t.Errorf("%s: blocks %q, %v", name, got, err)
		}
	}
}

func TestKeyPair_NamesEncryption(t *testing.T) {
	for block, encrypted := range map[*pem.Block]bool{
		{Type: "ENCRYPTED PRIVATE KEY"}: true,
		{Type: "RSA PRIVATE KEY", Headers: map[string]string{"Proc-Type": "4,ENCRYPTED"}}: true,
		{Type: "PRIVATE KEY"}: false,
	} {
		_, err := KeyPair(nil, pem.EncodeToMemory(block))
		if err == nil || strings.Contains(err.Error(), "encrypted") != encrypted {
			t.Errorf("%s: %v", block.Type, err)
		}
	}
}
