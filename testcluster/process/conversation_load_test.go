// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"crypto/rand"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hastate/hastate/client"
)

var conversationLoad = flag.Int("conversations", 0,
	"number of conversations in TestConversationLoad; 0: the test is skipped")

// TestConversationLoad grows conversations to 2 MB, all at once and without pauses. The appends
// carry the first primary's epoch, so a lost lease fails them.
func TestConversationLoad(t *testing.T) {
	if *conversationLoad == 0 {
		t.Skip("it is a benchmark: use make bench-conversations")
	}
	const turns, itemBytes, window = 1000, 2000, 100
	c := newCluster(t, options{dirs: onDisk(t), models: true})
	_, epoch := c.serving(0)
	logMemory := func(when string) {
		for _, h := range c.hosts {
			status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", h.node.Pid()))
			t.Log(
				when,
				h.id,
				strings.Fields(strings.Join(
					regexp.MustCompile(`(VmHWM|RssAnon|RssFile):.*`).FindAllString(string(status), -1),
					" ",
				)),
			)
		}
	}
	logMemory("before")
	latencies, began := make([]time.Duration, turns**conversationLoad), time.Now()
	var wg sync.WaitGroup
	for i := range *conversationLoad {
		wg.Go(func() {
			chat := c.client.Sessions("").Conversation(strconv.Itoa(i), client.ConversationOptions{
				Epoch: epoch,
				TTL:   24 * time.Hour,
			})
			item := make([]byte, itemBytes)
			for turn := range turns {
				_, _ = rand.Read(item)
				sent := time.Now()
				if _, err := chat.AppendAt(t.Context(), turn, item); err != nil {
					t.Errorf("turn %d: %v", turn, err)
					return
				}
				latencies[turn**conversationLoad+i] = time.Since(sent)
			}
			if last, err := chat.Last(t.Context(), 1); err != nil || !bytes.Equal(last[0], item) {
				t.Errorf("conversation %d has the wrong last item: %v", i, err)
			}
		})
	}
	wg.Wait()
	t.Logf("%.0f appends/s", float64(len(latencies))/time.Since(began).Seconds())
	turn := 0
	for part := range slices.Chunk(latencies, window**conversationLoad) {
		slices.Sort(part)
		t.Logf("turns %d to %d: median %v, p99 %v", turn+1, turn+window, part[len(part)/2], part[len(part)*99/100])
		turn += window
	}
	logMemory("after")
	if _, now := c.serving(0); now != epoch {
		t.Errorf("the lease was lost: epoch %d became %d", epoch, now)
	}
}
