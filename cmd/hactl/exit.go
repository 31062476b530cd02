// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/fleet/apply"
	"github.com/hastate/hastate/internal/security/auth"
)

// The exit codes.
const (
	exitOK       = 0
	exitFailed   = 1
	exitUsage    = 2
	exitNoLeader = 3
	exitUnknown  = 4
	exitDenied   = 5
	exitDiffers  = 6
	exitUnwell   = 7
)

// usageError is a command line that makes no sense. Nothing was done.
type usageError struct{ error }

func (e usageError) Unwrap() error { return e.error }

func usagef(format string, args ...any) error { return usageError{fmt.Errorf(format, args...)} }

// adviceError is an error that brings its own line on what to do next.
type adviceError struct {
	error
	advice string
}

func (e adviceError) Unwrap() error { return e.error }

// exitCode maps an error to the exit code of the process.
func exitCode(err error) int {
	var usage usageError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &usage):
		return exitUsage
	case errors.Is(err, errDiffers):
		return exitDiffers
	case errors.Is(err, errUnwell):
		return exitUnwell
	case errors.Is(err, hastate.ErrOutcomeUnknown):
		return exitUnknown
	case errors.Is(err, hastate.ErrNoLeader), errors.Is(err, hastate.ErrNotLeader):
		return exitNoLeader
	case auth.Denied(err):
		return exitDenied
	}
	return exitFailed
}

// report writes two lines: what happened, and what to do next. command is the
// command line's path, for example "hactl group show".
func report(w io.Writer, command string, err error) {
	text := oneLine(strings.Join(strings.Fields(inWords(command, err)), " "))
	// A list of findings, and a server's output, keep their lines.
	if _, ok := errors.AsType[apply.Error](err); ok {
		var lines []string
		for line := range strings.SplitSeq(strings.TrimSpace(inWords(command, err)), "\n") {
			lines = append(lines, oneLine(line))
		}
		text = strings.Join(lines, "\n       ")
	}
	_, _ = fmt.Fprintf(w, "error: %s\nnext: %s\n", text, oneLine(advice(command, err)))
}

// libraryWords are texts of the library for programs, and what they are here.
var libraryWords = strings.NewReplacer(
	": retry with the same request id, or read back", "",
	"give TLS credentials in DialOptions, or set AllowPlaintext",
	"give --tls-ca (and --tls-cert, --tls-key), or allow it with --plaintext",
)

// inWords is an error's text in the words of hactl.
func inWords(command string, err error) string {
	text := libraryWords.Replace(hastate.Reason(err))
	if auth.Denied(err) {
		text = strings.Replace(text, "rpc error: code = PermissionDenied desc = ", "", 1)
	}
	if limit, ok := errors.AsType[*hastate.LimitError](err); ok {
		text = strings.Replace(text, limit.Error(), limitInWords(limit), 1)
	}
	var conflict *hastate.ConflictError
	if errors.As(err, &conflict) && !strings.HasPrefix(command, "hactl session") {
		// Only sessions have revisions and offsets that can be given.
		text = strings.Replace(
			text,
			fmt.Sprintf(" (revision %d, end offset %d)", conflict.CurrentRevision, conflict.CurrentOffset),
			"",
			1,
		)
	}
	return text
}

// flagOf is the flag for what has a limit in the API.
var flagOf = map[string]string{
	"calm_ms":             "--calm",
	"drain_ms":            "--drain",
	"promote_timeout_ms":  "--promote-timeout",
	"session_value_bytes": "--session-value-bytes",
	"bake_ms":             "--bake",
	"step_ms":             "--step-timeout",
	"whole_ms":            "--deadline",
	"max_unavailable":     "--max-unavailable",
	"session.value_bytes": "the length of the value in bytes",
}

// limitInWords names the flag that has to be corrected.
func limitInWords(e *hastate.LimitError) string {
	name, found := flagOf[e.Limit]
	switch {
	case !found:
		return e.Error()
	case strings.HasSuffix(e.Limit, "_ms"):
		return fmt.Sprintf("%s is %s, the maximum is %s", name, millis(e.Actual), millis(e.Maximum))
	}
	return fmt.Sprintf("%s is %d, the maximum is %d", name, e.Actual, e.Maximum)
}

func advice(command string, err error) string {
	var (
		usage     usageError
		own       adviceError
		ofApply   apply.Error
		notLeader *hastate.NotLeaderError
		limit     *hastate.LimitError
	)
	switch {
	case errors.As(err, &own):
		return own.advice
	case errors.As(err, &ofApply):
		return ofApply.Advice
	case errors.As(err, &usage):
		return "see " + command + " --help"
	case errors.Is(err, hastate.ErrOutcomeUnknown):
		return "it may have been done: " +
			"check 'hactl status' and 'hactl history' (or 'hactl session get') before you retry"
	case errors.As(err, &notLeader) && notLeader.LeaderAddress != "":
		return "ask the leader: --endpoints " + notLeader.LeaderAddress
	case errors.Is(err, hastate.ErrNoLeader), errors.Is(err, hastate.ErrNotLeader):
		return "nothing was done: wait for an election and retry; " +
			"if this persists, check with hactl status that a quorum (a majority of the voters) is up"
	case errors.Is(err, client.ErrNoPrimary):
		return "see which instances could take over with hactl status, and what was tried with hactl history"
	case errors.Is(err, hastate.ErrNotFound):
		return "check the name: hactl group list, hactl member list, " +
			"hactl model list and hactl session list show what exists"
	case errors.Is(err, hastate.ErrAlreadyExists):
		return "choose another name or version: existing ones are immutable"
	case errors.Is(err, hastate.ErrFenced):
		return "stop writing with this epoch; hactl primary shows the newest"
	case errors.Is(err, hastate.ErrConflict):
		return "nothing was done: read the record again, and retry if the change still applies"
	case errors.As(err, &limit) && limit.Limit == hastate.LimitStoreBytes:
		return "this write was refused: see hactl status for the voter that needs space, then retry"
	case errors.As(err, &limit) && limit.Limit == hastate.LimitGroupBytes:
		return "this write was refused: delete sessions of the group, " +
			"or raise its quota with hactl group set --session-quota"
	case errors.Is(err, hastate.ErrLimit), errors.Is(err, hastate.ErrInvalid):
		return "nothing was done: correct the value, see " + command + " --help"
	case errors.Is(err, hastate.ErrPrecondition):
		return "nothing was done: see hactl status for the cause"
	case errors.Is(err, hastate.ErrOtherCluster):
		return "the endpoints belong to more than one cluster: select one cluster with --endpoints or --context"
	case errors.Is(err, context.Canceled):
		return "the command was interrupted: run it again"
	}
	return adviceByCode(err)
}

// adviceByCode advises on errors that have no sentinel.
func adviceByCode(err error) string {
	switch status.Code(err) {
	case codes.Unavailable:
		return "check that a node runs at one of the endpoints (--endpoints, HACTL_ENDPOINTS or hactl context list), " +
			"and the TLS flags"
	case codes.DeadlineExceeded:
		return "allow more time with --timeout, or try other nodes with --endpoints"
	case codes.PermissionDenied, codes.Unauthenticated:
		if auth.Denied(err) {
			return "nothing was done: use a certificate that allows it (--tls-cert and --tls-key, or --context); " +
				"'hactl cert issue' makes one"
		}
		return "this error is not from hanode, so a proxy or another program is at that address: " +
			"use the port of hanode's --listen"
	case codes.Unimplemented:
		return "the node does not support this request: compare hactl version with the version in hactl status"
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return "allow more time with --timeout, or try other nodes with --endpoints"
	}
	return "run it again with --verbose for details"
}
