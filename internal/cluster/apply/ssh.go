// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os/exec"
	"slices"
	"strings"
	"time"
)

// asRoot runs its arguments as root. The first line of its input is the sudo password, which may be
// empty. Like every script here it is a constant, and one line without single quotes, so that any
// login shell passes it on.
const asRoot = `IFS= read -r p; if [ "$(id -u)" = 0 ]; then exec "$@"; elif sudo -n true 2>/dev/null; ` +
	`then exec sudo -n "$@"; ` +
	`elif [ -z "$p" ]; then sudo -n true; [ $? = 127 ] && exit 1; exit 77; fi; printf "%s\n` +
	`" "$p" | sudo -S -p "" true || exit 77; ` +
	`{ printf "%s\n" "$p"; cat; } | sudo -k -S -p "" "$@"`

const (
	exitNeedsPassword, exitSSH = 77, 255
	// causeLines is how much of a failed command's output its error has.
	causeLines = 20
)

// sshOptions end a connection to a host that has gone silent.
var sshOptions = []string{
	"-T", "-o", "ConnectTimeout=15", "-o", "ServerAliveInterval=10", "-o", "ServerAliveCountMax=6",
}

// shell runs scripts on one host, through the system's ssh.
type shell struct {
	address  string
	password string
	// prompts is set if ssh may ask the operator something.
	prompts bool
}

// commandError is a script or a connection that has failed.
type commandError struct {
	code   int
	output []string
}

func (e *commandError) Error() string {
	return cmp.Or(strings.Join(e.output, "\n"), fmt.Sprintf("exit code %d", e.code))
}

// dropProgress leaves out what hanode printed before its error.
func (e *commandError) dropProgress() {
	e.output = e.output[max(0, slices.IndexFunc(e.output, func(line string) bool {
		return strings.HasPrefix(line, "hanode: ")
	})):]
}

func exitCode(err error) int {
	var failed *commandError
	if errors.As(err, &failed) {
		return failed.code
	}
	return 0
}

func (s *shell) command(ctx context.Context, args ...string) *exec.Cmd {
	if !s.prompts {
		args = append([]string{"-o", "BatchMode=yes"}, args...)
	}
	cmd := exec.CommandContext(ctx, "ssh", slices.Concat(sshOptions, args)...)
	cmd.WaitDelay = time.Second // a ControlPersist master keeps the pipes open
	return cmd
}

// run runs a program as root. report gets each line of its errors, and of its output if stdout is
// nil.
func (s *shell) run(ctx context.Context, program []string, stdin []byte, stdout io.Writer, report func(string)) error {
	cmd := s.command(ctx, "--", s.address, "sh -c '"+asRoot+"' sh '"+strings.Join(program, "' '")+"'")
	output := &lineWriter{report: report}
	cmd.Stdin = io.MultiReader(strings.NewReader(s.password+"\n"), bytes.NewReader(stdin))
	cmd.Stdout = stdout
	cmd.Stderr = output
	if stdout == nil {
		cmd.Stdout = output
	}
	err := cmd.Run()
	_, _ = output.Write([]byte("\n"))
	var exited *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.As(err, &exited):
		return &commandError{exited.ExitCode(), output.last}
	case errors.Is(err, exec.ErrWaitDelay):
		return nil
	}
	return err
}

// lineWriter reports lines, and keeps the last ones.
type lineWriter struct {
	report  func(string)
	partial string
	last    []string
}

func (w *lineWriter) Write(data []byte) (int, error) {
	lines := strings.Split(w.partial+string(data), "\n")
	for _, line := range lines[:len(lines)-1] {
		// "hanode install" asks to remove the copy, which installScript does.
		line = strings.TrimRight(line, "\r ")
		if line != "" && !strings.HasPrefix(line, stagingDir+" has private keys") {
			w.last = append(w.last[max(0, len(w.last)+1-causeLines):], line)
			w.report(line)
		}
	}
	w.partial = lines[len(lines)-1]
	return len(data), nil
}

// tunnel connects to a port through its own host's ssh, for an operator behind a jump host.
// ssh ends with the connection.
func tunnel(_ context.Context, endpoint string) (net.Conn, error) {
	address, _, err := net.SplitHostPort(endpoint)
	if err != nil {
		return nil, err
	}
	near, far := net.Pipe()
	cmd := (&shell{}).command(context.Background(), "-W", endpoint, "--", address)
	cmd.Stdin = far
	cmd.Stdout = far
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	go func() {
		_, _ = cmd.Process.Wait() // cmd.Wait would first wait for the next write to near
		_ = far.Close()
		_ = cmd.Wait()
	}()
	return near, nil
}
