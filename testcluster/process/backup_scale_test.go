// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var backupSessions = flag.Int("backup-sessions", 0, "run TestBackups_Scale with this many sessions of 256 random bytes")

// memoryKiB reads a field of /proc/PID/status.
func memoryKiB(pid int, field string) (kib int) {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid)) // the caller refuses 0
	_, rest, _ := strings.Cut(string(text), "\n"+field+":")
	_, _ = fmt.Sscan(rest, &kib)
	return kib
}

// TestBackups_Scale measures what backups of a large state cost the leader.
func TestBackups_Scale(t *testing.T) {
	if *backupSessions == 0 {
		t.Skip("a measurement: -args -backup-sessions 1000000")
	}
	m := startMinIO(t)
	recipient, identity := newAgeKey(t)
	c := newCluster(t, options{dirs: onDisk(t), models: true, nodeArgs: func(string) []string {
		return append(
			m.flags(), "--backup-to", m.location("scale"), "--backup-every", "0 0 1 1 *", "--backup-recipients",
			recipient,
		)
	}})
	done := 0
	for done < *backupSessions {
		var ops []*pb.SessionOp
		for ; len(ops) < 128 && done < *backupSessions; done++ {
			value := make([]byte, 256)
			_, _ = rand.Read(value)
			ops = append(ops, &pb.SessionOp{
				Op: &pb.SessionOp_Put{
					Put: &pb.PutRequest{Session: &pb.Session{Id: fmt.Sprint("s", done), Value: value}},
				},
			})
		}
		if _, err := c.client.Sessions("").Batch(within(t), ops...); err != nil {
			t.Fatal(err)
		}
	}
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	leader := c.leader()
	_, epoch := c.serving(0)
	term := func() uint64 {
		s, err := leader.status(within(t))
		if err != nil {
			t.Fatal(err)
		}
		return s.GetHeader().GetTerm()
	}
	firstTerm, pid := term(), leader.node.Pid()
	// VmRSS includes pages of the mapped state file, which the kernel can drop; RssAnon does not.
	fields := []string{"RssAnon", "VmRSS"}
	before := []int{memoryKiB(pid, fields[0]), memoryKiB(pid, fields[1])}
	peak, stop := make([]int, 2), make(chan struct{})
	var sampler sync.WaitGroup
	sampler.Go(func() {
		tick := time.NewTicker(10 * time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-stop:
				return
			case <-t.Context().Done():
				return
			case <-tick.C:
				for i, field := range fields {
					peak[i] = max(peak[i], memoryKiB(pid, field))
				}
			}
		}
	})
	for range 3 {
		started := time.Now()
		t.Logf("backup of %v bytes in %v",
			h.json("backup", "now")["bytes"], time.Since(started).Round(time.Millisecond))
	}
	close(stop)
	sampler.Wait()
	for i, field := range fields {
		added := (peak[i] - before[i]) >> 10
		t.Logf("%d sessions: %s was %d MiB, and the backups added %d MiB", *backupSessions, field, before[i]>>10, added)
		if before[i] == 0 || peak[i] == 0 || added >= 100 {
			t.Errorf("%s: want less than 100 MiB added", field)
		}
	}
	if _, now := c.serving(0); now != epoch || term() != firstTerm {
		t.Errorf("a failover: epoch %d to %d, term %d to %d", epoch, now, firstTerm, term())
	}
	if got := h.run("backup", "verify", "--backup-identity-file", identity); got.code != 0 {
		t.Error(got)
	}
}
