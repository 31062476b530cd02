// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestDrill_Usage(t *testing.T) {
	for want, args := range map[string][]string{
		`--fault is ""`:       nil,
		`--fault is "reboot"`: {"--fault", "reboot"},
		"negative":            {"--fault", "switchover", "--max-gap", "-1s"},
		"http or https URL":   {"--fault", "switchover", "--probe", ""},
	} {
		var stderr strings.Builder
		args = append([]string{"drill", "--endpoints", "unix:" + t.TempDir() + "/none"}, args...)
		code := run(t.Context(), args, strings.NewReader(""), io.Discard, &stderr)
		if code != exitUsage || !strings.Contains(stderr.String(), want) {
			t.Errorf("%q: exit code %d: %s", args, code, &stderr)
		}
	}
}

func TestDrill_Gap(t *testing.T) {
	const from = time.Second
	passed := &pb.GetDrillResponse{Transition: &pb.Transition{DetectMs: 100, GrantMs: 20, PromoteMs: 3, ServeMs: 4}}
	for name, c := range map[string]struct {
		outage  time.Duration
		held    bool
		failure string
	}{
		"errors":          {outage: time.Second},
		"held by a gate":  {outage: time.Second, held: true},
		"outlasts drill":  {outage: 4 * time.Second, failure: "exceeds --max-gap"},
		"never recovered": {outage: time.Hour, failure: "still fails after the drill: down"},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			stop := startProbe(t.Context(), func(ctx context.Context) error {
				switch now := time.Since(began); {
				case now < from || now >= from+c.outage:
					return nil
				case c.held:
					return retry.Sleep(ctx, from+c.outage-now)
				}
				return errors.New("down")
			})
			_ = retry.Sleep(t.Context(), 3*time.Second)
			gap, failure := judgeDrill(passed, new(stop()), 2*time.Second)
			if !strings.Contains(failure, c.failure) ||
				(failure == "") != (c.failure == "") ||
				c.outage < probeGrace && gap != c.outage+probeInterval {
				t.Errorf("%s: gap %v, failure %q", name, gap, failure)
			}
		})
	}
	if gap, failure := judgeDrill(passed, nil, 126*time.Millisecond); gap != 127*time.Millisecond || failure == "" {
		t.Errorf("without a probe: gap %v, failure %q", gap, failure)
	}
	if _, failure := judgeDrill(&pb.GetDrillResponse{Drill: &pb.Drill{Failure: "no"}}, nil, 0); failure != "no" {
		t.Errorf("the node's failure became %q", failure)
	}
}
