// SPDX-License-Identifier: Apache-2.0

// Package container handles a model server whose command is "docker run" or "podman run".
//
// Such a command is only a client: killing it leaves the container running. So the command is given
// labels and kept in the foreground, and its container is later found by those labels and removed.
package container

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Run is a parsed "docker run" or "podman run" command.
type Run struct {
	// Runtime is "docker" or "podman".
	Runtime string
	Image   string
	// Args are the words after the image.
	Args []string

	// client is the command before "run", which selects the daemon.
	client []string
	// head is the command before the image.
	head    []string
	options []option
}

type option struct{ name, value string }

// The options that take no value, before and after "run". Any other takes one.
var (
	clientSwitches = switches{
		"Dr",
		[]string{"debug", "tls", "tlsverify", "remote", "syslog", "noout", "transient-store"},
	}
	runSwitches = switches{"diPqt", []string{
		"detach", "disable-content-trust", "env-host", "http-proxy", "init", "interactive", "no-healthcheck",
		"no-hostname", "no-hosts",
		"oom-kill-disable", "passwd", "privileged", "publish-all", "quiet", "read-only", "read-only-tmpfs", "replace",
		"rm", "rmi",
		"rootfs", "sig-proxy", "tls-verify", "tty", "unsetenv-all", "use-api-socket",
	}}
)

type switches struct {
	short string
	long  []string
}

// parse reads the options that words begin with, and returns the words after them.
func (s switches) parse(words []string) (options []option, rest []string) {
	for len(words) > 0 && strings.HasPrefix(words[0], "-") && words[0] != "--" {
		word := words[0]
		words = words[1:]
		name, value, hasValue := strings.Cut(word, "=")
		if long, ok := strings.CutPrefix(name, "--"); ok {
			if slices.Contains(s.long, long) {
				continue
			}
		} else { // such as -it, -dp 80:80 or -p80:80
			letters := strings.TrimLeft(word[1:], s.short)
			if letters == "" || letters[0] == '=' {
				continue
			}
			name = "-" + letters[:1]
			value = strings.TrimPrefix(letters[1:], "=")
			hasValue = len(letters) > 1
		}
		if !hasValue && len(words) > 0 {
			value = words[0]
			words = words[1:]
		}
		options = append(options, option{name, value})
	}
	return options, words
}

func isRuntime(word string) bool {
	return filepath.Base(word) == "docker" || filepath.Base(word) == "podman"
}

// Parse returns nil if the command's program is not docker or podman, directly or after
// "env NAME=VALUE...". It returns an error if the command cannot be supervised, such as
// "docker compose up" or "ssh". After env, such a command counts as a wrapper.
func Parse(command []string) (*Run, error) {
	at := slices.IndexFunc(command, func(word string) bool {
		return filepath.Base(word) != "env" && !strings.Contains(word, "=")
	})
	if at < 0 {
		return nil, nil //nolint:nilnil // it is no container
	}
	run, err := parse(command, at)
	if at > 0 {
		return run, nil //nolint:nilerr // IsWrapped reports it
	}
	return run, err
}

// parse reads a command whose program is at an index.
func parse(command []string, at int) (*Run, error) {
	if !isRuntime(command[at]) {
		return nil, refuseOtherClients(command)
	}
	r := &Run{Runtime: filepath.Base(command[at])}
	_, rest := clientSwitches.parse(command[at+1:])
	r.client = command[:len(command)-len(rest)]
	if len(rest) > 0 && rest[0] == "container" {
		rest = rest[1:]
	}
	if len(rest) == 0 || rest[0] != "run" {
		return nil, fmt.Errorf("hanode can only stop a container that it has created: "+
			"write the model server's command as '%s run OPTIONS IMAGE ARGS'",
			r.Runtime)
	}
	r.options, rest = runSwitches.parse(rest[1:])
	r.head = command[:len(command)-len(rest)]
	if len(rest) > 0 && rest[0] == "--" {
		rest = rest[1:]
	}
	if len(rest) == 0 {
		return nil, fmt.Errorf("the model server's '%s run' command names no image", r.Runtime)
	}
	r.Image = rest[0]
	r.Args = rest[1:]
	if err := r.check(); err != nil {
		return nil, err
	}
	return r, nil
}

// unexpanded matches a mount or a variable that was written for a shell.
var unexpanded = regexp.MustCompile(`^(?:\w+=)?\$[{(]?[A-Za-z_]\w*[})]?(?:[/:]|$)|^~`)

func (r *Run) check() error {
	if len(r.Values("--cidfile")) > 0 {
		return errors.New("remove --cidfile from the model server's command: the file would block the next start")
	}
	if strings.Trim(r.Image, `\ `) == "" {
		return errors.New("the model server's command has a line continuation (\\) or an empty word where the image " +
			"should be: remove it")
	}
	for _, value := range r.Values("-v", "--volume", "-e", "--env") {
		if unexpanded.MatchString(value) {
			return fmt.Errorf("%q in the model server's command is not expanded, because no shell runs it: "+
				"write the full path, or use '-e NAME' to pass on a variable from node.env",
				value)
		}
	}
	return nil
}

var runCommand = regexp.MustCompile(`\b(?:docker|podman)(?:\s+container)?[\s-]+(?:run|start|compose)\b`)

// WrappedWarning is for a command that IsWrapped.
const WrappedWarning = "hanode cannot stop a container that a shell or another wrapper starts: " +
	"make 'docker run' or 'podman run' the command itself"

// IsWrapped reports whether a command's arguments start a container, as in "sh -c 'docker run
// ...'". Such a container cannot be labeled.
func IsWrapped(command []string) bool { return runCommand.MatchString(strings.Join(command, " ")) }

// Values returns the values of the options of "run" that have any of the names, such as "-p" and
// "--publish".
func (r *Run) Values(names ...string) (values []string) {
	for _, o := range r.options {
		if slices.Contains(names, o.name) {
			values = append(values, o.value)
		}
	}
	return values
}

// Command returns the command with labels, each NAME=VALUE. It stays in the foreground, needs no
// terminal, passes on signals, and leaves restarts to its caller. The last value of an option
// counts, so these override -d, -it and --restart.
func (r *Run) Command(labels ...string) []string {
	command := slices.Concat(r.head, []string{
		"--detach=false", "--interactive=false", "--tty=false", "--sig-proxy=true", "--restart=no",
	})
	for _, label := range labels {
		command = append(command, "--label="+label)
	}
	return append(append(command, r.Image), r.Args...)
}

// AddOptions adds options of "run" to the result of Command.
func (r *Run) AddOptions(words ...string) { r.head = slices.Concat(r.head, words) }
