// SPDX-License-Identifier: Apache-2.0

package state_test

import (
	"fmt"
	"strings"
	"testing"
)

func TestRevocation_Limits(t *testing.T) {
	m := newMachine(t)
	must(t, m, raiseLevel(2))
	want(t, apply(t, m, revokeCert("")), codeInvalid)
	want(t, apply(t, m, revokeCert(strings.Repeat("x", 257))), codeLimit)
	want(t, apply(t, m, unrevokeCert("0")), codeNotFound)
	for i := range 1000 {
		must(t, m, revokeCert(fmt.Sprint(i)))
	}
	must(t, m, revokeCert("0"))
	want(t, apply(t, m, revokeCert("one more")), codeLimit)
	all := m.RevokedCertificates()
	if len(all) != 1000 ||
		all[0].GetRevokedUnixMs() != 5000 ||
		all[0].GetRevokedBy() != "admin" ||
		!m.CertificateRevoked("999") {
		t.Errorf("%d revoked, the first is %v", len(all), all[0])
	}
}
