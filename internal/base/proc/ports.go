// SPDX-License-Identifier: Apache-2.0

package proc

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
)

const (
	// The ports that Ports gives out are below those that Linux gives to outgoing connections,
	// which could take one before it is used.
	firstPort, lastPort = 10_000, 32_000
	// blockSize is how many of them a process keeps others from at a time, maxBlocks how often:
	// then it goes round those that it has.
	blockSize, maxBlocks = 50, 40
)

// ours are the ports that this process may give out.
var ours struct {
	mu     sync.Mutex // guards all below
	next   int
	end    int
	blocks []block
	rounds int // of blocks, since there were maxBlocks
}

// block is some ports from the first on. held keeps other processes from them, also from those that
// nobody listens on now. It is never closed: the end of this process does that.
type block struct {
	first int
	held  net.Listener
}

// Ports finds free TCP ports on loopback, other ones with each call and in each process that calls
// it, as long as that lives. Another program may take one before it is used; the user of the port
// then says so.
func Ports(n int) ([]int, error) {
	ours.mu.Lock()
	defer ours.mu.Unlock()
	var ports []int
	for tries := 0; len(ports) < n; tries++ {
		if tries == n+maxBlocks*blockSize { // it has been all round
			return nil, fmt.Errorf("find %d free ports: tried %d, but other processes are listening on them", n, tries)
		}
		if ours.next == ours.end {
			if err := takeBlock(); err != nil {
				return nil, err
			}
		}
		port := ours.next
		ours.next++
		if l, err := net.Listen("tcp", address(port)); err == nil {
			_ = l.Close()
			ports = append(ports, port)
		}
	}
	return ports, nil
}

// takeBlock goes on with a block of ports that no other process has. An abstract socket with the
// number of the block says so: the kernel has one of each name, and none of a process that has
// ended.
func takeBlock() error {
	if len(ours.blocks) == maxBlocks {
		ours.next = ours.blocks[ours.rounds%maxBlocks].first
		ours.end = ours.next + blockSize
		ours.rounds++
		return nil
	}
	var last error
	for _, i := range rand.Perm((lastPort - firstPort) / blockSize) {
		b := block{first: firstPort + i*blockSize}
		b.held, last = net.Listen("unix", b.name())
		if last == nil {
			ours.blocks = append(ours.blocks, b)
			ours.next = b.first
			ours.end = b.first + blockSize
			return nil
		}
	}
	return fmt.Errorf("find a free port between %d and %d: all are in use: %w", firstPort, lastPort, last)
}

func (b block) name() string { return fmt.Sprintf("@hastate/ports/%d", b.first) }

// Addresses are free ones on loopback, with Ports.
func Addresses(n int) ([]string, error) {
	ports, err := Ports(n)
	if err != nil {
		return nil, err
	}
	all := make([]string, n)
	for i, p := range ports {
		all[i] = address(p)
	}
	return all, nil
}

func address(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
