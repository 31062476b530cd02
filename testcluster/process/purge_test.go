// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// filesContaining searches the data directories of hosts.
func filesContaining(marker string, hosts ...*host) (found []string) {
	for _, h := range hosts {
		_ = filepath.WalkDir(h.dir, func(path string, _ fs.DirEntry, _ error) error {
			if content, _ := os.ReadFile(path); bytes.Contains(content, []byte(marker)) { // files come and go
				found = append(found, path)
			}
			return nil
		})
	}
	return found
}

func TestPurge(t *testing.T) {
	t.Parallel()
	for _, store := range []string{"segments", "bolt"} {
		t.Run(store, func(t *testing.T) {
			t.Parallel()
			testPurge(t, newCluster(t, options{
				models:   true,
				nodeArgs: func(string) []string { return []string{"--log-store", store} },
			}))
		})
	}
}

func testPurge(t *testing.T, c *cluster) {
	t.Helper()
	hactl := func(code int, args ...string) result {
		t.Helper()
		r := runProgram(t, nil, hactlPath,
			append([]string{"--endpoints", strings.Join(c.endpoints(), ",")}, args...)...)
		if r.code != code {
			t.Fatalf("want exit code %d: %v", code, r)
		}
		return r
	}
	for _, user := range []string{"42", "43", "44"} {
		for _, group := range []string{"default", "no-such-group"} {
			value := strings.Repeat("private-"+user+" ", 200)
			hactl(0, "session", "put", "s"+user, value+"overwritten", "--group", group, "--label", "user="+user)
			hactl(0, "session", "put", "s"+user, value, "--group", group, "--label", "user="+user)
		}
	}
	// A restart flushes the state file, so the values are not only in the log.
	restarted := c.but(c.leader())[0]
	send(t, restarted.node, syscall.SIGTERM)
	ended(t, restarted.node)
	c.startNode(restarted)
	c.ready(3)
	if found := filesContaining("private-42", c.hosts...); len(found) < 4 {
		t.Fatalf("before the purge, the marker is only in %v", found)
	}

	if r := hactl(0, "session", "purge", "--label", "user=42", "--dry-run"); r.stdout != "2 would be deleted\n" {
		t.Errorf("%v", r)
	}
	if r := hactl(0, "session", "purge", "--label", "user=42", "--wait"); !strings.HasPrefix(r.stdout, "2 deleted") {
		t.Errorf("%v", r)
	}
	if found := filesContaining("private-42", c.hosts...); len(found) > 0 {
		t.Errorf("after the purge, the marker is in %v", found)
	}

	// A member that is down is named, and erases when it is back.
	down := c.but(c.leader())[0]
	kill(t, down.node)
	r := hactl(1, "session", "purge", "--label", "user=43", "--wait")
	if !strings.Contains(r.stderr, down.id+" is down") {
		t.Errorf("%v", r)
	}
	c.startNode(down)
	eventually(t, "the returned member has erased", func() error {
		if found := filesContaining("private-43", c.hosts...); len(found) > 0 {
			return fmt.Errorf("the marker is in %v", found)
		}
		return nil
	})

	// The rewritten files open, and have everything else.
	for _, h := range c.hosts {
		kill(t, h.node)
	}
	for _, h := range c.hosts {
		c.startNode(h)
	}
	c.ready(3)
	if r := hactl(0, "session", "get", "s44", "--group", "no-such-group",
		"--value"); !strings.HasPrefix(r.stdout, "private-44") {
		t.Errorf("%v", r)
	}
	if r := hactl(0, "audit", "--since", "1h"); !strings.Contains(r.stdout, "selector=user=42") ||
		strings.Contains(r.stdout, "private") {
		t.Errorf("%v", r)
	}
}
