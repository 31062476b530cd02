// SPDX-License-Identifier: Apache-2.0

package raftnode

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/transport"
)

// TestRaftLog_AnOrderlyStepDownIsNoWarning: a call to each peer is under way when a leader stops.
func TestRaftLog_AnOrderlyStepDownIsNoWarning(t *testing.T) {
	var out bytes.Buffer
	l := newRaftLogger(slog.New(slog.NewTextHandler(&out, nil)))
	l.Error("failed to heartbeat to",
		"peer", "n2",
		"error", fmt.Errorf("heartbeat to node n2: %w", transport.ErrNotLeading))
	l.Error("failed to heartbeat to", "peer", "n3", "error", errors.New("no route to host"))
	if said := out.String(); strings.Contains(said, "n2") || !strings.Contains(said, "n3") {
		t.Errorf("said: %s", said)
	}
}

// TestRaftLog_AHostThatIsDownForADay: raft complains of it several times a second.
func TestRaftLog_AHostThatIsDownForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		l := newRaftLogger(slog.New(slog.NewTextHandler(&out, nil)))
		complain := func(during time.Duration) (lines int) {
			out.Reset()
			for end := time.Now().Add(during); time.Now().Before(end); wait.Elapse(time.Second) {
				l.Error("failed to heartbeat to", "peer", "n2", "error", errors.New("no route to host"))
			}
			return strings.Count(out.String(), "\n")
		}
		if lines := complain(24 * time.Hour); lines < 24 || lines > 24*7 {
			t.Errorf("%d lines in a day", lines)
		}
		wait.Elapse(overAfter)
		if lines := complain(time.Second); lines != 1 {
			t.Errorf("%d lines when it is down again", lines)
		}
	})
}

// TestRaftLog_NoFieldTwice: of two fields with one name a reader of JSON sees the last.
func TestRaftLog_NoFieldTwice(t *testing.T) {
	var out bytes.Buffer
	l := newRaftLogger(slog.New(slog.NewJSONHandler(&out, nil)))
	l.Warn("rejecting vote request since node is not in configuration", "from", "n4")
	if said := out.String(); strings.Count(said, `"from":`) != 1 {
		t.Errorf("said: %s", said)
	}
}
