// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"time"
)

const (
	// exitNeedsPassword is the exit code of asRootScript if the sudo password is missing or wrong.
	exitNeedsPassword = 77
	// exitSSH is the exit code of ssh if it has failed itself, and not the remote command.
	exitSSH = 255
	// causeLines is how many lines of a failed command's output its error has.
	causeLines = 20
)

// sshOptions turn off the terminal, and close a connection to a host that has gone silent.
var sshOptions = []string{
	"-T",
	"-o", "ConnectTimeout=15",
	"-o", "ServerAliveInterval=10",
	"-o", "ServerAliveCountMax=6",
}

// shell runs programs on one host, through the system's ssh.
type shell struct {
	address string
	// local is set if the host is this machine, where hactl runs as root and needs no ssh.
	local bool
	// password is for sudo. It is empty unless the host has asked for one.
	password string
	// prompts is set if ssh may prompt the operator, such as for a passphrase.
	prompts bool
	// standIn replaces ssh in tests.
	standIn runFunc
}

// runFunc runs a program as root on the host with this address.
type runFunc func(ctx context.Context, address string, program []string, stdin []byte, stdout io.Writer) error

// command returns a call of ssh with these arguments.
func (s *shell) command(ctx context.Context, args ...string) *exec.Cmd {
	if !s.prompts {
		args = append([]string{"-o", "BatchMode=yes"}, args...)
	}
	cmd := exec.CommandContext(ctx, "ssh", slices.Concat(sshOptions, args)...)
	cmd.WaitDelay = time.Second // a ControlPersist master keeps the pipes open
	return cmd
}

// run runs a program as root. report gets each line of its standard error, and also of its standard
// output if stdout is nil.
func (s *shell) run(ctx context.Context, program []string, stdin []byte, stdout io.Writer, report func(string)) error {
	if s.standIn != nil {
		return s.standIn(ctx, s.address, program, stdin, stdout)
	}
	asRoot := append([]string{"sh", "-c", asRootScript, "sh"}, program...)
	output := &lineWriter{report: report}

	cmd := s.command(ctx, "--", s.address, remoteCommand(asRoot))
	cmd.Stdin = io.MultiReader(strings.NewReader(s.password+"\n"), bytes.NewReader(stdin))
	if s.local {
		cmd = exec.CommandContext(ctx, program[0], program[1:]...)
		cmd.WaitDelay = time.Second
		cmd.Stdin = bytes.NewReader(stdin)
	}
	cmd.Stdout = stdout
	cmd.Stderr = output
	if stdout == nil {
		cmd.Stdout = output
	}
	err := cmd.Run()
	output.flush()

	var exited *exec.ExitError
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.As(err, &exited):
		return &commandError{code: exited.ExitCode(), output: output.last}
	case errors.Is(err, exec.ErrWaitDelay): // ssh succeeded, and only its pipes were still open
		return nil
	}
	return err
}

// loginShellEscaper replaces the characters that single quotes do not protect in every login shell
// with the octal escapes of "printf %b". csh rejects a newline and expands "!", and fish interprets
// a backslash before a quote or another backslash.
var loginShellEscaper = strings.NewReplacer(
	"'", `\0047`,
	"\n", `\0012`,
	"!", `\0041`,
	`\`, `\0134`,
)

// remoteCommand returns a command line that makes any login shell run a program with exactly these
// arguments. sshd passes the line to the user's shell, which may be csh or fish, and those have
// quoting rules of their own. So the program is quoted for sh, and that text is escaped for the
// login shell. On the host, sh undoes the escapes and runs the text.
func remoteCommand(program []string) string {
	forSh := "exec"
	for _, argument := range program {
		forSh += " '" + strings.ReplaceAll(argument, "'", `'\''`) + "'"
	}

	// Each line becomes a word of its own, because csh limits the length of a word.
	command := `sh -c 'eval "$(printf %b "$@")"' sh`
	for line := range strings.Lines(forSh) {
		command += " '" + loginShellEscaper.Replace(line) + "'"
	}
	return command
}

// commandError is the failure of a remote program, or of ssh itself.
type commandError struct {
	code int
	// output has the last lines that were printed.
	output []string
}

func (e *commandError) Error() string {
	if len(e.output) == 0 {
		return fmt.Sprintf("exit code %d", e.code)
	}
	return strings.Join(e.output, "\n")
}

// exitCode returns the code of a commandError, and 0 for any other error.
func exitCode(err error) int {
	if failed, ok := errors.AsType[*commandError](err); ok {
		return failed.code
	}
	return 0
}

// lineWriter reports each line of a command's output, and keeps the last ones for its error.
type lineWriter struct {
	report func(string)
	// partial is the start of a line whose end has not been written yet.
	partial string
	// last has up to causeLines lines.
	last []string
}

func (w *lineWriter) Write(data []byte) (int, error) {
	lines := strings.Split(w.partial+string(data), "\n")
	for _, line := range lines[:len(lines)-1] {
		w.add(line)
	}
	w.partial = lines[len(lines)-1]
	return len(data), nil
}

// flush reports a last line that has no newline.
func (w *lineWriter) flush() {
	w.add(w.partial)
	w.partial = ""
}

// add reports and keeps one line, unless it is empty or is advice that does not apply.
func (w *lineWriter) add(line string) {
	line = strings.TrimRight(line, "\r ")
	// "hanode install" tells the operator to delete the staged files, but installScript already
	// does that.
	isCleanupAdvice := strings.HasPrefix(line, stagingDir+" has private keys")
	if line == "" || isCleanupAdvice {
		return
	}
	if len(w.last) == causeLines {
		w.last = w.last[1:]
	}
	w.last = append(w.last, line)
	w.report(line)
}
