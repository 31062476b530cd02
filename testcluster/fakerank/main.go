// SPDX-License-Identifier: Apache-2.0

// Command fakerank imitates one rank of "vllm serve WEIGHTS --nnodes N", for tests.
//
// As in the real server, the head opens its port only when all workers have joined. Without one of
// them it generates nothing, but its health check still passes. A worker outlives its head, and never
// joins another.
//
// Weights whose name ends in "broken-R" make rank R exit while it loads, and so does a file named
// "broken-R" among them. With a file named "hold", the ranks keep loading.
package main

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hastate/hastate/examples/fakeengine/engine"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	beat = 100 * time.Millisecond
	// silence is how long a worker may miss its beats before the head's engine stops.
	silence = 10 * beat
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	weights := flag("serve")
	rank := flag("--node-rank")
	rendezvous := net.JoinHostPort(flag("--master-addr"), flag("--master-port"))
	fmt.Fprintf(os.Stderr, "rank %s loads %s with SETTING=%s\n", rank, weights, os.Getenv("SETTING"))

	err := retry.Poll(ctx, beat, func() bool { return !exists(weights, "hold") })
	switch {
	case err != nil:
	case strings.HasSuffix(weights, "broken-"+rank) || exists(weights, "broken-"+rank):
		err = fmt.Errorf("torch.OutOfMemoryError: CUDA out of memory on rank %s", rank)
	case slices.Contains(os.Args, "--headless"):
		err = work(ctx, rendezvous, weights)
	default:
		err = lead(ctx, rendezvous, weights)
	}
	if ctx.Err() == nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// flag returns the word after another in the command, or "".
func flag(name string) string {
	if i := slices.Index(os.Args, name); i >= 0 && i+1 < len(os.Args) {
		return os.Args[i+1]
	}
	return ""
}

func exists(dir, name string) bool {
	_, err := os.Stat(filepath.Join(dir, name))
	return err == nil
}

// work joins the head once, and then runs until it is killed.
func work(ctx context.Context, rendezvous, weights string) error {
	var head net.Conn
	err := retry.Poll(ctx, beat, func() bool {
		head, _ = (&net.Dialer{Timeout: time.Second}).DialContext(ctx, "tcp", rendezvous)
		return head != nil
	})
	fmt.Fprintln(os.Stderr, "joined the head")
	for ; err == nil; err = retry.Sleep(ctx, beat) {
		_, _ = fmt.Fprintln(head, weights) // it does not notice that the head is gone
	}
	return err
}

// lead waits for the workers, and serves for as long as all of them are heard.
func lead(ctx context.Context, rendezvous, weights string) error {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", rendezvous)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	ranks, _ := strconv.Atoi(flag("--nnodes"))
	heard := make([]atomic.Int64, max(0, ranks-1))
	for i := range heard {
		worker, err := listener.Accept()
		if err != nil {
			return err
		}
		heard[i].Store(time.Now().UnixNano())
		go func() {
			for beats := bufio.NewScanner(worker); beats.Scan(); heard[i].Store(time.Now().UnixNano()) {
				if beats.Text() != weights {
					fmt.Fprintln(os.Stderr, "RuntimeError: mixed weights:", weights, beats.Text())
					os.Exit(1)
				}
			}
		}()
	}

	cfg, err := engine.Parse([]string{
		"-dialect", "vllm", "-models", flag("--served-model-name"), "-http", "127.0.0.1:" + flag("--port"),
		"-load-time", "0s", "-tokens-per-second", "100", "-prefill-per-token", "0s",
	}, os.Stderr)
	if err != nil {
		return err
	}
	cfg.Control = "" // a free port
	server := engine.New(cfg)
	err = server.Start()
	for ; err == nil; err = retry.Sleep(ctx, beat) {
		fault := server.Fault()
		fault.Hang = ""
		for i := range heard {
			if time.Since(time.Unix(0, heard[i].Load())) > silence {
				fault.Hang = engine.HangEngine
			}
		}
		if err := server.SetFault(fault); err != nil {
			return err
		}
	}
	return err
}
