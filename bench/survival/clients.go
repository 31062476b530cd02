// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/proc"
)

// withClients runs during while the SDKs send to all deployments, and returns their report lines.
func withClients(ctx context.Context, o *Options, all []*deployment, during func() error) (_ string, err error) {
	var output strings.Builder
	spec := proc.Spec{Name: "SDKs", Path: o.NodeJS, Args: []string{o.Clients}, Env: []string{"SERVER=" + o.preset()}, Output: &output}
	for _, d := range all {
		spec.Args, spec.Env = append(spec.Args, d.name+"="+d.url), append(spec.Env, d.clientEnv...)
	}
	clients, err := proc.Start(spec)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, clients.Kill()) }()
	err = retry.Poll(ctx, pollInterval, func() bool { return !clients.Running() || strings.Contains(clients.Tail(), "sending\n") })
	if err != nil || !clients.Running() {
		return "", errors.Join(err, fmt.Errorf("the SDKs did not start: %s", clients.Tail()))
	}
	if err := during(); err != nil {
		return "", err
	}
	if err := errors.Join(clients.Stop(time.Minute), clients.Err()); err != nil {
		return "", fmt.Errorf("stop the SDKs: %w: %s", err, clients.Tail())
	}
	return output.String(), nil
}
