// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/reload"
)

// Request asks for a reload, or else for the node's status.
type Request struct {
	Reload bool
	Force  bool
	// Env replaces the node's environment, unless it is nil.
	Env []string
	// Startup asks for Server in the status.
	Startup bool
	// Maintenance asks for one step of a drain, a resume or a restart, and not for the status.
	Maintenance *Maintenance `json:",omitempty"`
}

// Response is the outcome of a reload, or the node's status.
type Response struct {
	Error   string
	Version string
	Pending string
	Routes  *routing.Table
	// Server is nil if the node starts no model server.
	Server *child.Startup
	// Warnings are about the configuration that the node runs with.
	Warnings []string `json:",omitempty"`
	// Canary is the result of Maintenance.TimeCanary, or 0 if the server has none.
	Canary time.Duration `json:",omitempty"`
	// Busy says what a drain still waits for, or is empty.
	Busy string `json:",omitempty"`
	// Stuck is set by an application gate whose own tasks make no progress.
	Stuck bool `json:",omitempty"`
}

// ServerFailure is not nil if the model server has exited by itself, and has not come up since.
func (r Response) ServerFailure() error {
	if r.Server == nil || r.Server.Failure == "" {
		return nil
	}
	return errors.New(strings.Join(
		append([]string{"the model server exited: " + r.Server.Failure}, r.Server.Output...),
		"\n  | ",
	))
}

// reloadTimeout bounds 'hanode reload'. It is below the unit's TimeoutStartSec, which also applies
// to reloads.
const reloadTimeout = 14 * time.Minute

// InstallDir exists while "hanode install" changes the host.
const InstallDir = "/run/hanode-install"

// Reload reloads the node whose first process is pid, and waits until it is ready again.
func Reload(ctx context.Context, pid int, req Request) (res Response, err error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	if err := reload.Call(ctx, pid, Request{}, &res); err != nil {
		return res, err
	}
	wasReady := res.Pending == "" // otherwise it may be waiting for hosts that are not set up yet
	if err := reload.Call(ctx, pid, req, &res); err != nil {
		return res, err
	}
	if res.Error != "" {
		return res, errors.New(res.Error)
	}
	if _, err := os.Stat(InstallDir); err == nil && os.Getenv("MAINPID") != "" {
		// As long as this command runs, systemd starts no other reload.
		return Response{Version: build.Version(), Pending: "'hanode install' waits until it is ready"}, nil
	}
	ofReload := res.Warnings
	res.Warnings = nil
	_ = retry.Poll(ctx, 100*time.Millisecond, func() bool {
		if err = reload.Call(ctx, pid, Request{Startup: true}, &res); err == nil && res.ServerFailure() != nil {
			err = fmt.Errorf("the node has reloaded, but %w", res.ServerFailure())
		}
		blocked := res.Server != nil && res.Server.Blocked != ""
		return err != nil || res.Pending == "" || !wasReady || blocked
	})
	res.Warnings = append(ofReload, res.Warnings...)
	if ctx.Err() != nil {
		return res, fmt.Errorf("the node has reloaded, but is not ready: %s", res.Pending)
	}
	return res, err
}
