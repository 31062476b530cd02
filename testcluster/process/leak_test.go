// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http2"

	"github.com/hastate/hastate/internal/base/proc"
)

// TestLeakedConnections: a client that opens more connections than a node may have files, and
// closes none, keeps nobody out.
func TestLeakedConnections(t *testing.T) {
	const files = 256
	at := addresses(t, 1)[0]
	node := start(t, proc.Spec{Name: "node", Path: "/bin/sh", Args: []string{
		"-c",
		fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, files),
		hanodePath,
		"run",
		"--node-id",
		"n1",
		"--data-dir",
		t.TempDir(),
		"--listen",
		at,
		"--http-listen",
		"",
		"--bootstrap-expect",
		"1",
		"--join",
		at,
	}})
	answers := func() {
		h := &host{conn: dial(t, at)}
		eventually(t, "an answer over a new connection", func() error {
			_, err := h.status(t.Context())
			return err
		})
	}
	answers()
	for i := range 2 * files {
		conn, err := net.Dial("tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = conn.Close() }()
		_, err = io.WriteString(conn, http2.ClientPreface)
		frames := http2.NewFramer(conn, conn)
		err = errors.Join(err, frames.WriteSettings(), conn.SetReadDeadline(time.Now().Add(10*time.Second)))
		if err == nil {
			_, err = frames.ReadFrame()
		}
		if err != nil {
			t.Fatalf("connection %d: %v\n%s", i, err, node.Tail())
		}
	}
	answers()
	eventually(t, "a warning", func() error {
		if !strings.Contains(node.Tail(), "too many connections") {
			return errors.New(node.Tail())
		}
		return nil
	})
}
