// SPDX-License-Identifier: Apache-2.0

package client_test

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/hastate/hastate/client"
)

func TestMain(m *testing.M) {
	// For TestDial_NoProxy. The variables are read once in a process, and never concern
	// loopback addresses, which all other tests use.
	if err := errors.Join(os.Setenv("HTTPS_PROXY", "http://127.0.0.1:1"), os.Setenv("NO_PROXY", "")); err != nil {
		panic(err)
	}
	goleak.VerifyTestMain(m)
}

// TestDial_NoProxy: a proxy for the web need not know the nodes. The one here does not even
// answer.
func TestDial_NoProxy(t *testing.T) {
	n := startNode(t, "n1", newFakeCluster("c"))
	_, port, err := net.SplitHostPort(n.addr)
	if err != nil {
		t.Fatal(err)
	}
	// This machine, but not by a loopback address.
	c := dial(t, client.Options{Endpoints: []string{"0.0.0.0:" + port}, AllowPlaintext: true})
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	if _, err := c.Primary(ctx, "g"); !errors.Is(err, client.ErrNoPrimary) {
		t.Error(err)
	}
}

// The package is imported by AI processes: it must not bring a database or a
// consensus library with it.
func TestImports(t *testing.T) {
	out, err := exec.CommandContext(t.Context(), "go", "list", "-deps", ".").Output()
	if err != nil {
		t.Fatal(err)
	}
	const ours = "github.com/hastate/hastate"
	allowed := map[string]bool{
		ours:                               true,
		ours + "/client":                   true,
		ours + "/internal/security/auth":   true,
		ours + "/internal/security/expiry": true,
		ours + "/internal/base/clock":      true,
		ours + "/internal/base/retry":      true,
		ours + "/internal/base/sockets":    true,
		ours + "/internal/base/tasks":      true,
		ours + "/proto/hastate/v1":         true,
	}
	for pkg := range strings.FieldsSeq(string(out)) {
		if strings.HasPrefix(pkg, ours) && !allowed[pkg] {
			t.Errorf("client imports %s", pkg)
		}
		for _, heavy := range []string{"hashicorp/raft", "bbolt", "boltdb", "prometheus", "cobra"} {
			if strings.Contains(pkg, heavy) {
				t.Errorf("client imports %s", pkg)
			}
		}
	}
}
