// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/hastate/hastate/bench/fleet"
)

const fleetVerb = "fleet"

// runFleet is main of the verb fleet. It prints one line of JSON for each size.
func runFleet(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	runs, err := parseFleet(args, stderr)
	if code, ended := refused("bench "+fleetVerb, err, stderr); ended {
		return code
	}
	for _, o := range runs {
		fmt.Fprintf(stderr, "%d servers on %d hosts\n", o.Hosts*o.PerHost, o.Hosts)
		result, err := fleet.Run(ctx, o)
		if err = errors.Join(err, json.NewEncoder(stdout).Encode(result)); err != nil {
			fmt.Fprintf(stderr, "bench %s: %v\n", fleetVerb, err)
			return 1
		}
	}
	return 0
}

func parseFleet(args []string, stderr io.Writer) (runs []fleet.Options, err error) {
	var o fleet.Options
	fs := newFlags("bench "+fleetVerb, stderr)
	sizes := fs.String("sizes", "2x2,4x2", "clusters to measure, as hosts x servers on each; two hosts get a witness")
	fs.StringVar(&o.Bin, "bin", "bin", "directory with hanode, hactl and fakeengine")
	fs.StringVar(&o.Dir, "dir", "", "directory for the nodes' data (default: that for temporary files)")
	fs.StringVar(&o.Profile, "profile", "lan", "the nodes' timeouts")
	fs.DurationVar(&o.Time, "time", 10*time.Second, "length of each measurement")
	fs.DurationVar(&o.Freeze, "freeze", 30*time.Second, "how long all voters are frozen")
	if err := fs.Parse(args); err != nil {
		return nil, err
	} else if fs.NArg() > 0 || o.Time < time.Second {
		return nil, errors.New("give only flags, and a -time of at least 1s")
	}
	for size := range strings.SplitSeq(*sizes, ",") {
		if _, err := fmt.Sscanf(size+"\n", "%dx%d\n", &o.Hosts, &o.PerHost); err != nil || o.Hosts < 2 || o.PerHost < 1 || max(o.Hosts, o.PerHost) > 16 {
			return nil, fmt.Errorf("size %q: use 2x1 to 16x16", size)
		}
		runs = append(runs, o)
	}
	return runs, nil
}
