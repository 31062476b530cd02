// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/testutil/signals"
)

func awaitProbe(t *testing.T, h *host, path string, want int) {
	t.Helper()
	eventually(t, fmt.Sprintf("%d from %s of %s", want, path, h.id), func() error {
		if got := roleStatus(h, path); got != want {
			return fmt.Errorf("got %d", got)
		}
		return nil
	})
}

func TestPodProbes_DeadServers(t *testing.T) {
	t.Parallel()
	r := fakeClient()
	f := startFenced(
		t,
		r,
		false,
		[]string{"--instance-kind", "vllm", "--child-crashes", "1"},
		func(_, address string) []string {
			return fakeCommand(t, "vllm", address)
		},
	)
	primary, _ := f.waitWhole(t, 0)
	for _, h := range r.but(primary) {
		awaitProbe(t, h, "/readyz?budget=true", http.StatusOK)
		awaitProbe(t, h, "/metrics/server", http.StatusOK)
		signals.Send(t, r.server(t, h), syscall.SIGKILL)
		awaitProbe(t, h, "/readyz?budget=true", http.StatusServiceUnavailable)
		awaitProbe(t, h, "/metrics/server", http.StatusBadGateway)
	}
	// With no server left to protect, the gates return to the Service.
	signals.Send(t, r.server(t, primary), syscall.SIGKILL)
	for _, h := range r.hosts {
		awaitProbe(t, h, "/readyz?budget=true", http.StatusOK)
	}
}

func TestPodProbes_ColdStandbyStartsOnce(t *testing.T) {
	t.Parallel()
	r, dir := fakeClient(), t.TempDir()
	startFenced(
		t,
		r,
		false,
		[]string{"--instance-kind", "vllm", "--instance-standby", "cold"},
		func(id, address string) []string {
			return append(
				[]string{"sh", "-c", `test -e "$0" && exit 3; exec "$@"`, filepath.Join(dir, id)},
				fakeCommand(t, "vllm", address)...,
			)
		},
	)
	primary, _ := suspendedStandbys(t, r, adapter.StandbyCold, 0)
	good, bad := r.but(primary)[0], r.but(primary)[1]
	awaitProbe(t, good, "/readyz?start=true", http.StatusOK)
	suspendedStandbys(t, r, adapter.StandbyCold, 0)
	awaitProbe(t, good, "/metrics/server", http.StatusOK)

	if err := os.WriteFile(filepath.Join(dir, bad.id), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	awaitProbe(t, bad, "/readyz?start=true", http.StatusServiceUnavailable)
	awaitProbe(t, bad, "/readyz?budget=true", http.StatusServiceUnavailable)
}

func TestPodProbes_OllamaStandbysLoad(t *testing.T) {
	t.Parallel()
	r := fakeClient()
	startFenced(
		t,
		r,
		false,
		[]string{"--instance-kind", "ollama", "--instance-model", "other:v1"},
		func(_, address string) []string {
			return fakeCommand(t, "ollama", address, "-models", "fake-1b,other:v1")
		},
	)
	for _, h := range r.hosts {
		awaitProbe(t, h, "/readyz?start=true", http.StatusOK)
	}
}
