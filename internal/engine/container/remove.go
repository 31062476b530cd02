// SPDX-License-Identifier: Apache-2.0

package container

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// removeTimeout bounds Remove. A killed server can take many seconds to release its GPU memory.
	removeTimeout = time.Minute
	maxErrorBytes = 300
)

// Remove kills and removes the containers that have all the labels, with their anonymous volumes.
// It returns nil only when the runtime lists none.
func (r *Run) Remove(ctx context.Context, labels ...string) error {
	ctx, cancel := context.WithTimeout(ctx, removeTimeout)
	defer cancel()
	list := []string{"ps", "--all", "--quiet"}
	for _, label := range labels {
		list = append(list, "--filter=label="+label)
	}
	for backoff := (retry.Backoff{First: 10 * time.Millisecond, Max: time.Second}); ; {
		ids, err := r.call(ctx, list...)
		if err != nil || len(ids) == 0 {
			return err
		}
		// Podman's rm would first wait 10 s for SIGTERM. Either call fails if --rm is already at
		// work.
		_, _ = r.call(ctx, append([]string{"kill"}, ids...)...)
		_, err = r.call(ctx, append([]string{"rm", "--force", "--volumes"}, ids...)...)
		if backoff.Wait(ctx) != nil {
			return cmp.Or(err, fmt.Errorf("%s still lists the container %s", r.Runtime, ids[0]))
		}
	}
}

// call runs a subcommand, and returns the words that it prints.
func (r *Run) call(ctx context.Context, args ...string) ([]string, error) {
	//nolint:gosec // the operator's own command
	cmd := exec.CommandContext(ctx, r.client[0], slices.Concat(r.client[1:], args)...)
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Second
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w: %s",
			r.Runtime, args[0], cmp.Or(ctx.Err(), err), strings.TrimSpace(input.Clean(stderr.String(), maxErrorBytes)))
	}
	return strings.Fields(string(out)), nil
}
