// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
)

// Who has one group need not name it, whatever it is called.
func TestOnGroup(t *testing.T) {
	one, two, none := newFakeNode(), newFakeNode(), newFakeNode()
	one.groups, two.groups, none.groups = []string{"chat"}, []string{"chat", "code"}, []string{}
	oneAt, twoAt, noneAt := one.serve(t), two.serve(t), none.serve(t)
	for _, tc := range []struct {
		at, args string
		code     int
		stdout   string
		stderr   string // all of it if the command works
	}{
		{oneAt, "history", exitOK, "kernel update", ""},
		{oneAt, "history --local", exitOK, "kernel update", ""},
		{oneAt, "primary", exitOK, "chat", ""},
		{oneAt, "group show", exitOK, "chat", ""},
		{oneAt, "group pause", exitOK, "group chat is paused", "group chat\n"},
		{oneAt, "switchover --to n2", exitOK, "kernel update", "group chat\n"},
		{oneAt, "switchover --to n2 --at 1ms --timeout 20s", exitOK, "kernel update", "group chat\n"},
		{oneAt, "failover --yes", exitOK, "kernel update", "group chat\n"},
		{oneAt, "failover", exitUsage, "", `take group "chat" from n1`}, // the first question is about the right one
		{oneAt, "group set --drain 7s", exitOK, "chat", "group chat\n"},
		{oneAt, "group set caht --drain 7s", exitUsage, "", "group caht does not exist (there is chat): create it?"},
		{oneAt, "group set caht --drain 7s --yes", exitOK, "caht", ""},
		{oneAt, "group set chat --drain 7s", exitOK, "chat", ""},
		{oneAt, "group delete caht --yes", exitFailed, "", `group "caht" not found: there is chat`},
		{twoAt, "group delete code", exitUsage, "", `delete group "code" with its policy and history?`},
		{twoAt, "group delete code --yes", exitOK, "group code is deleted", ""},
		{twoAt, "group delete chat --yes", exitFailed, "", "has sessions"},
		{twoAt, "group delete chat --sessions", exitUsage, "", "its history and all its sessions?"},
		{twoAt, "group delete chat --sessions --yes", exitOK, "group chat is deleted", ""},
		{oneAt, "session put a hello", exitOK, "session chat/a written", "group chat\n"},
		{oneAt, "session append a !", exitOK, "session chat/a appended to", "group chat\n"},
		{oneAt, "session get a", exitOK, "chat/a", ""},
		{oneAt, "session list", exitOK, "a ", ""},
		{oneAt, "session watch --count 1", exitOK, "session=a", ""},
		{oneAt, "session delete a b", exitUsage, "", `delete 2 sessions of group "chat"?`},
		{oneAt, "session delete a", exitOK, "1 deleted", "group chat\n"},
		{oneAt, "session put a hello -g other", exitOK, "session other/a written", ""},
		{noneAt, "group set --drain 7s", exitOK, "default", ""},
		{noneAt, "session put a hello", exitOK, "session default/a written", ""},
		{oneAt, "history chta", exitFailed, "", `group "chta" not found: there is chat`},
		{oneAt, "failover chta --yes", exitFailed, "", `group "chta" not found: there is chat`},
		{oneAt, "switchover chta --at 1h", exitFailed, "", `group "chta" not found: there is chat`},
		{oneAt, "switchover chat --to n9", exitFailed, "", `node "n9" has no instance of group "chat"`},
		{
			twoAt,
			"failover --yes",
			exitFailed,
			"",
			"no other was named: there are chat and code\n" +
				"next: name one, and keep your other arguments: hactl failover chat ...\n",
		},
		{
			twoAt,
			"group set --drain 7s",
			exitFailed,
			"",
			"no other was named: there are chat and code\n" +
				"next: name one, and keep your other arguments: hactl group set chat ...\n",
		},
		{
			twoAt,
			"session put a hello",
			exitFailed,
			"",
			"no other was named: there are chat and code\n" +
				"next: name one, and keep your other arguments: hactl session put --group chat ...\n",
		},
	} {
		code, stdout, stderr := runHere(t, nil, append(strings.Fields(tc.args), "--endpoints", tc.at)...)
		if code != tc.code ||
			!strings.Contains(stdout, tc.stdout) ||
			!strings.Contains(stderr, tc.stderr) ||
			code == exitOK && stderr != tc.stderr {
			t.Errorf("%s: exit code %d\n%s%s", tc.args, code, stdout, stderr)
		}
	}
}

// A write that may have been done is not repeated on another group.
func TestOnGroup_OutcomeUnknown(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	n := newFakeNode()
	n.groups = []string{"chat"}
	a := &app{out: io.Discard, err: io.Discard, target: target{Endpoints: []string{n.serve(t)}}}
	cmd := &cobra.Command{}
	cmd.SetContext(t.Context())
	var on []string
	err := a.onGroup(changes, func(_ *cobra.Command, group string) error {
		on = append(on, group)
		return errors.Join(hastate.ErrOutcomeUnknown, hastate.ErrNotFound)
	})(cmd, nil)
	if !errors.Is(err, hastate.ErrOutcomeUnknown) || len(on) != 1 {
		t.Errorf("it ran on %v: %v", on, err)
	}
}
