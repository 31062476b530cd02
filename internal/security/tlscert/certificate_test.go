// SPDX-License-Identifier: Apache-2.0

package tlscert

import (
	"testing"
	"time"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

func TestOpenClient_FindsNoProblemInAGatesCertificate(t *testing.T) {
	const year = 365 * 24 * time.Hour
	dir := t.TempDir()
	if _, err := pki.Init(dir, year); err != nil {
		t.Fatal(err)
	}
	if _, err := pki.Issue(dir, pki.Request{Name: "gate", Role: auth.Gate, ValidFor: year}); err != nil {
		t.Fatal(err)
	}
	files := Files{Cert: dir + "/gate.pem", Key: dir + "/gate.key", CA: dir + "/ca.pem"}
	problems := func(c *Certificate, err error) []string {
		if err != nil {
			t.Fatal(err)
		}
		return c.Problems(time.Now())
	}
	if got := problems(OpenClient(files, nil)); len(got) != 0 {
		t.Errorf("as a client: %q, want no problem", got)
	}
	if got := problems(Open(files, nil)); len(got) != 1 {
		t.Errorf("as a node: %q, want the missing serverAuth", got)
	}
}
