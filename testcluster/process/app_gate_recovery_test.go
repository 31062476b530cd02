// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/signals"
)

// servingProcess returns the PID of the one process that serves for an application gate.
func servingProcess(t *testing.T, gate *proc.Process) (pid int) {
	t.Helper()
	eventuallyWithin(t, patience, "one serving process", func() error {
		children := childrenOf(gate.Pid())
		if len(children) != 1 {
			return fmt.Errorf("the gate has the processes %v", children)
		}
		pid = children[0]
		return nil
	})
	return pid
}

// awaitModels waits until a gate serves a request.
func (f localFleet) awaitModels(t *testing.T, url string) {
	t.Helper()
	eventuallyWithin(t, 2*patience, "the application gate", func() error {
		res, err := f.send(t, http.MethodGet, url+"/v1/models", "")
		if err == nil {
			_ = res.Body.Close() // only the status counts
		}
		return err
	})
}

func TestReload_AppGateReplacesAHungProcess(t *testing.T) {
	t.Parallel()
	f := startOneServerFleet(t, "env: {A: b}", "ROUND=1")
	gate, url := f.startAppGateProcess(t, hanodePath)
	reload := func() {
		if err := exitError(runProgram(t, nil, hanodePath, "reload", strconv.Itoa(gate.Pid()))); err != nil {
			t.Fatal(err)
		}
	}

	reload()
	hung := servingProcess(t, gate)
	signals.Send(t, hung, syscall.SIGSTOP)
	f.awaitModels(t, url)
	if servingProcess(t, gate) == hung {
		t.Error("the hung process has not been replaced")
	}

	killed := servingProcess(t, gate)
	signals.Send(t, killed, syscall.SIGKILL)
	f.awaitModels(t, url)

	// The gate is still reloaded and stopped by its first PID.
	reload()
	f.awaitModels(t, url)
	send(t, gate, syscall.SIGTERM)
	if code := ended(t, gate); code != 0 {
		t.Errorf("the gate has exited with %d: %s", code, gate.Tail())
	}
}

func TestReload_AppGateReadsItsMembersAgain(t *testing.T) {
	t.Parallel()
	f := startOneServerFleet(t, "env: {A: b}", "ROUND=1")
	file := filepath.Join(f.dir, "app-gate", "gate.yaml")
	current, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	write := func(text []byte) {
		if err := os.WriteFile(file, text, 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write([]byte("members: [127.0.0.1:1]\ntls: {cert: gate.pem, key: gate.key, ca: ca.pem}\n"))
	address := addresses(t, 1)[0]
	gate := start(t, proc.Spec{
		Name: "application gate",
		Path: hanodePath,
		Args: []string{"gate", filepath.Dir(file), "--listen", address},
	})
	awaitLog := func(text string) {
		eventuallyWithin(t, patience, "the gate's log", func() error {
			if log := gate.Tail(); !strings.Contains(log, text) {
				return fmt.Errorf("it lacks %q: %s", text, log)
			}
			return nil
		})
	}
	awaitLog("cannot get routes from a member")

	// A gate must not use members with other TLS settings than their bundle has.
	write([]byte("members: [127.0.0.1:2]\n"))
	awaitLog("its tls settings have changed")

	write(current)
	f.awaitModels(t, "http://"+address)
}
