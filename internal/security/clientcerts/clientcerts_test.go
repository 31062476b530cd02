// SPDX-License-Identifier: Apache-2.0

package clientcerts

import (
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/testutil/wait"
)

const day = 24 * time.Hour

// gateWith returns a function that presents a gate's certificate, which was issued for a year.
func gateWith(id string, left time.Duration) func(*Ledger) {
	end := time.Now().Add(left)
	chain := []*x509.Certificate{{NotBefore: end.Add(-365 * day), NotAfter: end}}
	who := auth.Principal{Name: "gate", Role: auth.Gate, CertID: id}
	return func(l *Ledger) { l.See(who, chain, &net.TCPAddr{}) }
}

func TestMerge_KeepsAnOldCertificateWhileAnyClientUsesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var first, second Ledger
		expect := func(want string) {
			t.Helper()
			got := ""
			for _, c := range Merge(first.List(), second.List()) {
				got += fmt.Sprint(c.GetId(), " ", c.GetExpiring(), ";")
			}
			if got != want {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		old, renewed := gateWith("old", 30*day+time.Hour), gateWith("new", 365*day)
		old(&first)
		wait.Elapse(2 * time.Hour)
		expect("old false;") // its client may be gone
		old(&second)
		renewed(&first)
		expect("new false;old true;")
		wait.Elapse(time.Minute)
		expect("new false;")
		wait.Elapse(keptFor)
		expect("")
	})
}

func TestLedger_ExportsTheEarliestOfAName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Ledger
		gateWith("old", 29*day)(&l)
		gateWith("new", 365*day)(&l)
		registry := prometheus.NewPedanticRegistry()
		registry.MustRegister(&l)
		expect := func(want ...float64) {
			t.Helper()
			families, err := registry.Gather()
			var got []float64
			for _, family := range families {
				for _, metric := range family.GetMetric() {
					got = append(got, metric.GetGauge().GetValue())
				}
			}
			if err != nil || !slices.Equal(got, want) {
				t.Errorf("got %v, want %v: %v", got, want, err)
			}
		}
		expect(float64(time.Now().Add(29*day).Unix()), 1)
		wait.Elapse(exportedFor)
		expect()
	})
}

func TestLedger_IsBounded(t *testing.T) {
	var l Ledger
	for i := range maxKept + 10 {
		gateWith(fmt.Sprint(i), day)(&l)
	}
	if got := len(l.List()); got != maxKept {
		t.Errorf("it has %d certificates, want %d", got, maxKept)
	}
}
