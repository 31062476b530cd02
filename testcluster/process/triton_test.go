// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"flag"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/testutil/signals"
)

var tritonEnv = flag.String("triton-env", "",
	"Python environment with nvidia-pytriton for TestTriton; empty: it is skipped")

// TestTriton sends NVIDIA's own clients, HTTP and gRPC, through every gate to real Triton servers.
func TestTriton(t *testing.T) {
	if *tritonEnv == "" {
		t.Skip("it needs Triton: use make test-triton")
	}
	python := filepath.Join(*tritonEnv, "bin", "python")
	data, err := filepath.Abs("testdata/triton")
	if err != nil {
		t.Fatal(err)
	}
	models := t.TempDir() // Triton writes bytecode there
	if err := os.CopyFS(models, os.DirFS(filepath.Join(data, "models"))); err != nil {
		t.Fatal(err)
	}
	r := &realServers{sign: "HASTATE_SERVER", parts: []string{"bin/tritonserver"}}
	// Triton's metrics are off, and a busy machine is not to fail a canary.
	startReal(
		t,
		r,
		[]string{
			"--instance-kind", "triton", "--gate-protect", "--instance-canary-interval=-1s", "--instance-timeout=10s",
		},
		func(_, address string) []string {
			_, httpPort, _ := net.SplitHostPort(address)
			_, grpcPort, _ := net.SplitHostPort(addresses(t, 1)[0])
			return []string{
				python, filepath.Join(data, "serve.py"), "--model-repository=" + models, "--exit-timeout-secs=600",
				"--http-port=" + httpPort, "--grpc-port=" + grpcPort,
			}
		},
	)
	infer := func() {
		t.Helper()
		args := []string{filepath.Join(data, "client.py")}
		for _, gate := range r.gates {
			args = append(args, gate)
		}
		got := runProgram(t, nil, python, args...)
		if want := fmt.Sprintf("%d gates: http, grpc and grpc stream are right\n", len(r.gates)); got.stdout != want {
			t.Fatal(got)
		}
	}
	primary, epoch := r.serving(0)
	infer()
	signals.Send(t, r.server(t, primary), syscall.SIGKILL)
	infer() // during the failover
	primary, epoch = r.serving(epoch)

	// An open connection keeps Triton running after SIGTERM, longer than this test waits.
	open, err := net.Dial("tcp", r.apis[primary.id])
	if err != nil {
		t.Fatal(err)
	}
	defer open.Close()
	pid := r.server(t, primary)
	signals.Send(t, pid, syscall.SIGTERM)
	if next, _ := r.serving(epoch); next == primary {
		t.Error("the server that is shutting down is the primary again")
	}
	infer()
	signals.Send(t, pid, syscall.SIGKILL) // it fails if the handover waited for the exit
}
