// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
)

// oneServerFleet is a fleet of one host, whose files are installed by hand.
type oneServerFleet struct {
	localFleet
	t     *testing.T
	nodes []*proc.Process
}

// startOneServerFleet takes further keys of the model, and the arguments of its command.
func startOneServerFleet(t *testing.T, keys, arguments string) *oneServerFleet {
	f := &oneServerFleet{t: t, localFleet: initFleet(t, hactlPath, 1, fmt.Sprintf(
		"{chat: {preset: vllm, verbatim: true, model: fake-1b, names: [gpt-4o], %s, command: "+
			"'env %s %s -dialect vllm -http %[4]s -control 127.0.0.1:0 -tokens-per-second 20', target: 'http://%[4]s'}}",
		keys, arguments, enginePath, addresses(t, 1)[0]))}
	f.nodes = f.startNodes(t, hanodePath)
	f.awaitStatus("serving")
	return f
}

func (f *oneServerFleet) hactl(args ...string) result {
	return runProgram(f.t, nil, hactlPath, append(args, "--endpoints", f.at[0]+":7001",
		"--tls-ca", filepath.Join(f.dir, "ca.pem"),
		"--tls-cert", filepath.Join(f.dir, "admin.pem"), "--tls-key", filepath.Join(f.dir, "admin.key"))...)
}

func (f *oneServerFleet) awaitStatus(want string) {
	f.t.Helper()
	eventuallyWithin(f.t, startTimeout, want, func() error {
		if got := f.hactl("status"); !strings.Contains(got.stdout, want) {
			return fmt.Errorf("%v", got)
		}
		return nil
	})
}

// change edits the server's file, and reloads its node. want is in the error or the warning.
func (f *oneServerFleet) change(old, next string, code int, want string, flags ...string) {
	f.t.Helper()
	path := filepath.Join(f.dir, f.at[0], "chat-1", "hanode.yaml")
	if err := os.WriteFile(path, []byte(strings.ReplaceAll(contentOf(f.t, path), old, next)), 0o600); err != nil {
		f.t.Fatal(err)
	}
	const serverNode = 0 // its directory precedes the host's file
	got := runProgram(
		f.t,
		nil,
		hanodePath,
		append([]string{"reload", strconv.Itoa(f.nodes[serverNode].Pid())}, flags...)...)
	if got.code != code || !strings.Contains(got.stderr, want) {
		f.t.Fatalf("want exit %d and %q: %v", code, want, got)
	}
}

func TestReload_KeepsAServerThatCouldNotStartAgain(t *testing.T) {
	t.Parallel()
	f := startOneServerFleet(t, "check: 'echo driver mismatch; exit 18'", "ROUND=1")
	const cause = "would not start again: its check (echo) fails with exit status 18: driver mismatch"
	f.awaitStatus(cause)
	f.change("ROUND=1", "ROUND=1", 0, "")
	f.change("ROUND=1", "ROUND=2", 1, cause)
	f.awaitStatus("serving")
	f.change("ROUND=2", "ROUND=2", 0, "", "--force")
}

func TestReload_KeepsTheLastServerOfARequiredVersion(t *testing.T) {
	t.Parallel()
	f := startOneServerFleet(t, "version: 'm:v1'", "ROUND=1")
	for _, command := range []string{
		"model register m:v1 --digest sha256:" + strings.Repeat("1", 64),
		"model register m:v2 --digest sha256:" + strings.Repeat("2", 64),
		"group set chat --model m:v1",
	} {
		eventually(t, command, func() error { return exitError(f.hactl(strings.Fields(command)...)) })
	}
	eventually(t, "the server's digest", func() error {
		if got := f.hactl("primary", "chat", "-o", "json"); !strings.Contains(got.stdout, "sha256:1111") {
			return fmt.Errorf("%v", got)
		}
		return nil
	})
	f.change("m:v1", "m:v2", 1, "this is the last server with m:v1")
	f.change("m:v2", "m:v2", 0, "the server that was started as m:v1 keeps running", "--force")
}

func TestReload_ReportsAVersionThatDoesNotRun(t *testing.T) {
	t.Parallel()
	f := startOneServerFleet(t, "version: 'm:v1'", "WEIGHTS={version}")
	const differs = "name the version m:v2, but its server runs m:v1"
	f.change("m:v1", "m:v2", 0, differs)
	f.awaitStatus(differs)
}

func TestReload_AppGateRefusesNoConnection(t *testing.T) {
	t.Parallel()
	f := startOneServerFleet(t, "env: {A: b}", "ROUND=1")
	gate, url := f.startAppGateProcess(t, hanodePath)
	reload := func() result { return runProgram(t, nil, hanodePath, "reload", strconv.Itoa(gate.Pid())) }

	stop := make(chan struct{})
	failed := make(chan error, 1)
	go func() {
		defer close(failed)
		for {
			res, err := f.send(t, http.MethodGet, url+"/v1/models", "")
			if err != nil {
				failed <- err
				return
			}
			_ = res.Body.Close() // only the status counts
			select {
			case <-stop:
				return
			default:
			}
		}
	}()
	var errs []error
	streamAlias(t, f.localFleet, url+"/v1/completions", func() {
		errs = append(errs, exitError(reload()), exitError(reload()))
	})

	bundle := filepath.Join(f.dir, "app-gate", "gate.yaml")
	errs = append(errs, os.WriteFile(bundle, []byte("no_such_key: 1\n"), 0o600))
	if got := reload(); got.code != 1 || !strings.Contains(got.stderr, "no_such_key") {
		t.Errorf("with a broken bundle: %v", got)
	}
	close(stop)
	if err := errors.Join(append(errs, <-failed)...); err != nil {
		t.Error(err)
	}
}
