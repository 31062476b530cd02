// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/process/reload"
)

const (
	// applyService makes the change. It outlives the command, so that neither Ctrl-C nor a lost
	// connection leaves a change half done, or a failed one in place.
	applyService = "hanode-install.service"
	// applyingDir exists while applyService runs.
	applyingDir = "/run/hanode-install"
	// rollbackFile has the last configuration that worked, for as long as a change is unconfirmed.
	rollbackFile = "/run/hanode-rollback.json"
	// rejoinTimeout is how long a node that was ready may take to be ready again, once its server is up.
	rejoinTimeout = 2 * time.Minute
	progressEvery = 5 * time.Second
)

// hostState is a configuration of the host.
type hostState struct {
	Files           map[string]*hostFile
	Active, Enabled bool
}

// applyDetached has applyService make the change, and relays its output. It replaces an earlier
// change that still waits for its server.
func (in *installation) applyDetached(ctx context.Context, work string, stdout io.Writer) error {
	next := hostState{Files: map[string]*hostFile{}, Active: true, Enabled: true}
	for path, data := range in.files {
		next.Files[path] = installedFile(path, data)
	}
	self, err := os.Executable()
	log, logErr := os.Create(filepath.Join(work, "apply.log"))
	if err = cmp.Or(err, logErr, writeJSON(filepath.Join(work, "next.json"), next), ctx.Err()); err != nil {
		return fmt.Errorf("%w\nnothing was installed", err)
	}
	defer func() { _ = log.Close() }()
	detached, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	_, _ = systemctl(detached, "stop", applyService) // usually there is none
	done := make(chan error, 1)
	go func() {
		_, err := runTool(detached, "systemd-run", "--quiet", "--collect", "--unit", applyService, "--description", "Change of hanode's configuration",
			"-p", "Type=oneshot", "-p", "KillMode=mixed", "-p", "TimeoutStopSec=15min", "-p", "RuntimeDirectory="+filepath.Base(applyingDir), self, "install-apply", work)
		done <- err
	}()
	for printed := int64(0); ; {
		finished := false
		select {
		case err = <-done:
			finished = true
		case <-time.After(100 * time.Millisecond):
		}
		n, _ := io.Copy(stdout, log)
		switch printed += n; {
		case finished && err != nil && printed > 0:
			return exitError(exitFailed)
		case finished:
			return err
		case ctx.Err() != nil && printed > 0:
			return fmt.Errorf("interrupted; the change continues, and is undone if it fails. Follow it with 'journalctl -fu %s', or replace it with another install", applyService)
		}
	}
}

// newInstallApplyCommand is what applyService runs.
func newInstallApplyCommand() *cobra.Command {
	return &cobra.Command{
		Use: "install-apply DIR", Hidden: true, Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var next hostState
			log, err := os.OpenFile(filepath.Join(args[0], "apply.log"), os.O_WRONLY|os.O_APPEND, 0)
			if err = cmp.Or(err, readJSON(filepath.Join(args[0], "next.json"), &next)); err != nil {
				return err
			}
			defer func() { _ = log.Close() }()
			a := applier{out: io.MultiWriter(cmd.OutOrStdout(), log)}
			if err := a.apply(cmd.Context(), next); err != nil {
				complain(a.out, err)
				return exitError(exitFailed)
			}
			return nil
		},
	}
}

// applier changes the host. The end of a context only stops it from waiting.
type applier struct{ out io.Writer }

var errSuperseded = errors.New("stopped waiting, because another install has begun or the host is shutting down")

// apply moves to the next configuration, and back to the last one that worked if that fails.
func (a applier) apply(ctx context.Context, next hostState) error {
	uninterrupted := context.WithoutCancel(ctx)
	before, err := nodeStatus(uninterrupted)
	previous := hostState{Files: map[string]*hostFile{}, Active: err == nil, Enabled: serviceProperty(uninterrupted, service, "UnitFileState") == "enabled"}
	previous.Active = previous.Active || serviceProperty(uninterrupted, service, "ActiveState") != "inactive"
	wasReady, unconfirmed := err == nil && before.Pending == "", false
	if !wasReady && (before.Server == nil || !before.Server.Up) {
		unconfirmed = readJSON(rollbackFile, &previous) == nil
	}
	for path := range next.Files {
		if _, saved := previous.Files[path]; !saved {
			if previous.Files[path], err = readHostFile(path); err != nil {
				return err
			}
		}
	}
	if err := writeJSON(rollbackFile, previous); err != nil {
		return err
	}
	untouched, err := a.activate(uninterrupted, next)
	if err == nil {
		err = a.await(ctx, wasReady)
	}
	if _, ok := next.Files[keepalivedPath]; ok && err == nil {
		if _, err = systemctl(uninterrupted, "reload-or-restart", "keepalived"); err == nil {
			_, err = systemctl(uninterrupted, "enable", "keepalived")
		} else if previous.Files[keepalivedPath] != nil {
			defer func() { _, _ = systemctl(uninterrupted, "reload-or-restart", "keepalived") }() // after the rollback
		}
	}
	if errors.Is(err, errSuperseded) {
		return err
	}
	if err == nil {
		return os.Remove(rollbackFile)
	}
	complain(a.out, err)
	return a.rollBack(ctx, previous, untouched && !unconfirmed)
}

// rollBack always returns an error, which says what runs now. With filesOnly, the node has never left the previous configuration.
func (a applier) rollBack(ctx context.Context, previous hostState, filesOnly bool) (err error) {
	if filesOnly {
		_, err = writeFiles(previous.Files)
	} else {
		fmt.Fprintln(a.out, "undoing the change")
		_, err = a.activate(context.WithoutCancel(ctx), previous)
	}
	if err == nil {
		err = os.Remove(rollbackFile)
	}
	if err == nil && previous.Active {
		err = a.await(ctx, false)
	}
	switch {
	case err != nil:
		return fmt.Errorf("the change failed, and the previous configuration is not running either: %w", err)
	case previous.Active:
		return errors.New("the change failed; the previous configuration is running")
	}
	return errors.New("the service did not start; nothing was installed")
}

// activate writes the files, and has the service use them. untouched is set if the node has refused them.
func (a applier) activate(ctx context.Context, state hostState) (untouched bool, err error) {
	fmt.Fprintln(a.out, "writing the files")
	began := time.Now()
	newSandbox, err := writeFiles(state.Files)
	if err != nil {
		return false, err
	}
	if _, err := systemctl(ctx, map[bool]string{true: "enable", false: "disable"}[state.Enabled], service); err != nil { // it includes a daemon-reload
		return false, err
	}
	verb := "reload"
	switch current := serviceProperty(ctx, service, "ActiveState"); {
	case !state.Active:
		verb = "stop"
	case current != "active" && current != "reloading":
		verb = "restart"
	case newSandbox:
		verb = "restart"
		fmt.Fprintln(a.out, "restarting hanode, because its systemd settings have changed")
	case current == "reloading":
		// That reload only waits for the server, and systemd would merge this one into it.
		_, _ = systemctl(ctx, "kill", "--kill-who=control", service)
		retry.PollFor(ctx, time.Minute, 100*time.Millisecond, func() bool { return serviceProperty(ctx, service, "ActiveState") != "reloading" })
	}
	if _, err := systemctl(ctx, verb, service); err != nil {
		return verb == "reload", fmt.Errorf("'systemctl %s hanode' failed:%s", verb, journalSince(ctx, began))
	}
	return false, nil
}

// await returns when the model server is up, however long that takes, and with ready also the node.
func (a applier) await(ctx context.Context, ready bool) error {
	began, restarts := time.Now(), serviceProperty(ctx, service, "NRestarts")
	reported, upSince := began, time.Time{}
	for ; ; _ = retry.Sleep(ctx, 200*time.Millisecond) {
		status, err := nodeStatus(ctx)
		starting := status.Server != nil && !status.Server.Up
		waitingFor := "the node: " + status.Pending
		switch {
		case ctx.Err() != nil:
			return errSuperseded
		case err != nil && (serviceProperty(ctx, service, "NRestarts") != restarts || serviceProperty(ctx, service, "MainPID") == "0"):
			return fmt.Errorf("hanode exited:%s", journalSince(ctx, began))
		case err != nil:
			waitingFor = "the node: " + err.Error()
		case status.serverFailure() != nil:
			return status.serverFailure()
		case starting:
			detail, _, _ := strings.Cut(status.Server.Detail, ": check that") // that advice is for a server that should be up
			upSince, waitingFor = time.Time{}, "the model server: "+detail
			if lines := status.Server.Output; len(lines) > 0 {
				waitingFor += "\n  | " + lines[len(lines)-1]
			}
		case !ready || status.Pending == "":
			if status.Server != nil {
				fmt.Fprintln(a.out, strings.TrimSuffix("the model server is up: "+status.Server.Detail, ": "))
			}
			return nil
		case upSince.IsZero():
			upSince = time.Now()
		case time.Since(upSince) > rejoinTimeout:
			return fmt.Errorf("the node was ready before the change, but is not after %v: %s", rejoinTimeout, status.Pending)
		}
		if time.Since(reported) >= progressEvery {
			reported = time.Now()
			fmt.Fprintf(a.out, "%v: waiting for %s\n", time.Since(began).Round(time.Second), waitingFor)
		}
	}
}

func nodeStatus(ctx context.Context) (res controlResponse, err error) {
	pid, _ := strconv.Atoi(serviceProperty(ctx, service, "MainPID")) // no process has the PID 0
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	err = reload.Call(ctx, pid, controlRequest{Startup: true}, &res)
	return res, err
}

// journalSince returns the service's last log lines, each after a line break.
func journalSince(ctx context.Context, since time.Time) string {
	_, _ = runTool(ctx, "journalctl", "--sync")
	text, _ := runTool(ctx, "journalctl", "--quiet", "--output=cat", "--lines=15", fmt.Sprintf("--since=@%d", since.Unix()), "_SYSTEMD_UNIT="+service)
	return strings.ReplaceAll("\n"+cmp.Or(text, "see 'systemctl status hanode'"), "\n", "\n  | ")
}

// writeFiles reports whether a drop-in has changed, which a reload would not apply.
func writeFiles(files map[string]*hostFile) (newSandbox bool, err error) {
	for path, file := range files {
		if old, _ := os.ReadFile(path); filepath.Dir(path) == dropInDir && !bytes.Equal(old, cmp.Or(file, &hostFile{}).Data) {
			newSandbox = true
		}
		err = errors.Join(err, file.write(path))
	}
	return newSandbox, err
}

func writeJSON(path string, value any) error {
	data, err := json.Marshal(value)
	return cmp.Or(err, fsutil.WriteFile(path, data))
}

func readJSON(path string, value any) error {
	data, err := os.ReadFile(path)
	return cmp.Or(err, json.Unmarshal(data, value))
}
