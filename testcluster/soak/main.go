// SPDX-License-Identifier: Apache-2.0

// Command soak runs three real nodes under a steady load, and fails if memory, files or latencies
// grow: make soak-steady. Its state is bounded and has expiring sessions, unlike that of the chaos
// suite, so its limits are tighter.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"
)

// maxRate bounds -rate: a ticker is no better.
const maxRate = 10_000

func main() {
	os.Exit(run())
}

func run() int {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	o := options{progress: os.Stderr}
	flag.StringVar(&o.hanode, "hanode", "", "program to test (default: built from this module)")
	flag.StringVar(&o.profile, "profile", "lan", "timeouts")
	flag.DurationVar(&o.steady, "steady", time.Hour, "duration of the load")
	flag.IntVar(&o.rate, "rate", 250, "operations per second")
	flag.Parse()
	if o.rate < 1 || o.rate > maxRate || o.steady <= 0 || flag.NArg() > 0 {
		fmt.Fprintf(os.Stderr, "soak: -rate must be 1 to %d, -steady must be positive, and there are no arguments\n",
			maxRate)
		return 2
	}
	report, err := steady(ctx, o)
	return finish(report, errors.Join(err, growthTable(os.Stderr, report.Growth)))
}

// finish prints the report and returns the exit code.
func finish(report any, err error) int {
	if encodeErr := json.NewEncoder(os.Stdout).Encode(report); encodeErr != nil {
		err = errors.Join(err, encodeErr)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "soak:", err)
		return 1
	}
	return 0
}

type options struct {
	hanode, profile string
	// steady is the duration of the load, and rate its operations per second.
	steady   time.Duration
	rate     int
	progress io.Writer
}
