// SPDX-License-Identifier: Apache-2.0

package child

import (
	"context"
	"errors"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// turnPatience bounds both a turn and the wait for one, because a server may never come up.
const turnPatience = 10 * time.Minute

// gpuSelection matches the variables and the container options that select GPUs.
var gpuSelection = regexp.MustCompile(
	`(?:\b(?:CUDA|HIP|ROCR|GGML_VK)_VISIBLE_DEVICES=|--gpus[ =]"?device=|\.com/gpu=)([\w,-]+)`,
)

// gpusOf returns the GPUs that a server will use, as far as its command and environment show.
func gpusOf(command, environ []string) (gpus []string) {
	for _, words := range [][]string{command, environ} {
		for _, m := range gpuSelection.FindAllStringSubmatch(strings.Join(words, " "), -1) {
			gpus = append(gpus, strings.Split(m[1], ",")...)
		}
		if gpus = slices.DeleteFunc(gpus, func(gpu string) bool { return gpu == "all" }); len(gpus) > 0 {
			slices.Sort(gpus)
			return slices.DeleteFunc(slices.Compact(gpus), func(gpu string) bool { return gpu == "-1" || gpu == "" })
		}
	}
	for _, device := range []string{"/dev/nvidia0", "/dev/kfd"} {
		if _, err := os.Stat(device); err == nil {
			return []string{"0"} // the default of every server
		}
	}
	return nil
}

// lockGPUs takes the start locks of all the GPUs, or else names one that is taken. A lock is an
// abstract socket, which needs no directory that the units share, and ends with its process.
func lockGPUs(gpus []string) (unlock func(), taken string) {
	var locks []net.PacketConn
	release := sync.OnceFunc(func() {
		for _, lock := range locks {
			_ = lock.Close() // nothing was sent
		}
	})
	for _, gpu := range gpus {
		lock, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: "@hastate-start-gpu-" + gpu})
		if errors.Is(err, syscall.EADDRINUSE) {
			release()
			return release, gpu
		}
		if err == nil { // a start is worth more than its order
			locks = append(locks, lock)
		}
	}
	if len(locks) == 0 {
		return release, ""
	}
	limit := time.AfterFunc(turnPatience, release)
	return func() {
		limit.Stop()
		release()
	}, ""
}

// awaitTurn waits until no other server is starting on this one's GPUs, because each would count
// the other's memory as its own. mu must be held; it is released during the wait.
func (c *Child) awaitTurn(ctx context.Context) {
	gpus := gpusOf(c.cfg.Command, os.Environ())
	began := time.Now()
	told := false
	for {
		var taken string
		c.endTurn, taken = lockGPUs(gpus)
		if taken == "" || ctx.Err() != nil || c.leaving || c.state.Suspended || time.Since(began) > turnPatience {
			return
		}
		if !told {
			told = true
			reason := "waiting for another model server to start on GPU " + taken
			c.log.Info(reason)
			c.set(func(s *State) {
				s.Reason = reason
				s.Next = ""
			})
		}
		c.mu.Unlock()
		_ = retry.Sleep(ctx, 100*time.Millisecond) // the next round sees the error
		c.mu.Lock()
	}
}
