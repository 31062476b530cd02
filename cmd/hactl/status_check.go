// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/observe/describe"
	"github.com/hastate/hastate/internal/status/problem"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// errUnwell is the result of "status --check" if there is a problem.
var errUnwell = errors.New("the cluster is not well")

// wellInterval is how often "status --wait" asks.
const wellInterval = time.Second

// wellCheck has the flags with which a script asks whether the cluster is well.
type wellCheck struct {
	enabled bool
	wait    time.Duration
	// ignored are the codes that do not count.
	ignored []string
}

func (c *wellCheck) addFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.BoolVar(&c.enabled, "check", false, "exit with 7 if there is a problem")
	flags.DurationVar(&c.wait, "wait", 0, "wait at most this long until there is no problem; implies --check")
	flags.StringSliceVar(&c.ignored, "ignore", nil, "problem `codes` that --check and --wait do not count")
}

func (c *wellCheck) validate() error {
	if c.wait < 0 {
		return usagef("--wait must not be negative")
	}
	if len(c.ignored) > 0 && !c.enabled && c.wait == 0 {
		return usagef("--ignore needs --check or --wait")
	}
	for i, code := range c.ignored {
		c.ignored[i] = strings.TrimSpace(code)
		if !slices.Contains(problem.Codes(), problem.Code(c.ignored[i])) {
			return usagef("--ignore: %q is not a problem code: status shows them in brackets, such as %s",
				code, problem.NoStandby)
		}
	}
	return nil
}

// verdict returns the error with which the command ends after it has shown a status.
func (c *wellCheck) verdict(status *pb.StatusResponse) error {
	if status.GetLeaderId() == "" {
		return adviceError{&hastate.NotLeaderError{}, describe.NoLeaderAdvice(status)}
	}
	var codes []string
	for _, p := range status.GetProblemDetails() {
		if !slices.Contains(c.ignored, p.GetCode()) && !slices.Contains(codes, p.GetCode()) {
			codes = append(codes, p.GetCode())
		}
	}
	if len(codes) == 0 || !c.enabled && c.wait == 0 {
		return nil
	}
	return adviceError{
		fmt.Errorf("%w: %s", errUnwell, strings.Join(codes, ", ")),
		"fix the problems listed; the manual's troubleshooting page explains each code",
	}
}

// awaitWell returns the first status that passes the check, or the last result before its time is up.
// It outlasts nodes that do not respond yet, but not an error that waiting cannot cure.
func (a *app) awaitWell(cmd *cobra.Command, check wellCheck) (*pb.StatusResponse, error) {
	deadline := time.Now().Add(check.wait)
	for {
		status, err := a.fullStatus(cmd)
		isWell := err == nil && check.verdict(status) == nil
		isFinal := exitCode(err) == exitUsage || exitCode(err) == exitDenied
		left := time.Until(deadline)
		if isWell || isFinal || left <= 0 {
			return status, err
		}
		if err := retry.Sleep(cmd.Context(), min(wellInterval, left)); err != nil {
			return nil, err
		}
	}
}
