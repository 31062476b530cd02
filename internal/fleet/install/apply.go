// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/hanode/console"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/reload/reloader"
)

const (
	// applyService makes the change. It outlives the command, so that neither Ctrl-C nor a lost
	// connection leaves a change half done, or a failed one in place.
	applyService = "hanode-install.service"
	// rollbackFile has the last configuration that worked, for as long as a change is unconfirmed.
	rollbackFile = "/run/hanode-rollback.json"
	// rejoinTimeout is how long a node that was ready may take to be ready again, once its server
	// is up.
	rejoinTimeout = 2 * time.Minute
	progressEvery = 5 * time.Second
)

// hostState is a configuration of the host.
type hostState struct {
	Files map[string]*hostFile
	Units map[Unit]unitState
}

type unitState struct{ Active, Enabled bool }

// change is the work of applyService.
type change struct {
	hostState
	// Order has the units to start, reload or stop, one at a time. A stopped one leaves the
	// cluster.
	Order []Unit
	// Watching are the units whose servers hanode does not start, and cannot wait for.
	Watching []Unit
	// Restart makes a change without files restart its units, and not reload them.
	Restart bool
	// Force restarts a working server even if its node objects.
	Force bool
}

// applyDetached has applyService make the change, and relays its output. It replaces an earlier
// change that still waits for a server.
func applyDetached(ctx context.Context, next change, work string, stdout io.Writer) error {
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
		_, err := runTool(detached, "systemd-run", "--quiet", "--collect",
			"--unit", applyService,
			"--description", "Change of hanode's configuration",
			"-p", "Type=oneshot",
			"-p", "KillMode=mixed",
			"-p", "TimeoutStopSec=15min",
			"-p", "RuntimeDirectory="+filepath.Base(reloader.InstallDir),
			self, "install-apply", work)
		done <- err
	}()
	printed := int64(0)
	for {
		finished := false
		select {
		case err = <-done:
			finished = true
		case <-time.After(100 * time.Millisecond):
		}
		n, _ := io.Copy(stdout, log)
		printed += n
		switch {
		case finished && err != nil && printed > 0:
			return errPrinted
		case finished:
			return err
		case ctx.Err() != nil && printed > 0:
			return fmt.Errorf("interrupted; the change continues, and is undone if it fails. "+
				"Follow it with 'journalctl -fu %s', or replace it with another install",
				applyService)
		}
	}
}

// errPrinted ends the command after a failure that is already in its output.
const errPrinted = console.ExitError(1)

// Apply is what applyService runs. It makes the change that applyDetached has left in work.
func Apply(ctx context.Context, work string, stdout io.Writer) error {
	log, err := os.OpenFile(filepath.Join(work, "apply.log"), os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }()
	var next change
	if err := readJSON(filepath.Join(work, "next.json"), &next); err != nil {
		return err
	}

	if next.Force {
		// The unit's reload command has no way to pass that on.
		if err := os.WriteFile(reloader.ForceFile, nil, 0o600); err != nil {
			return err
		}
	}
	a := applier{out: io.MultiWriter(stdout, log)}
	if err := a.apply(ctx, next); err != nil {
		console.PrintError(a.out, err)
		return errPrinted
	}
	return nil
}

// applier changes the host. The end of a context only stops it from waiting.
type applier struct{ out io.Writer }

var errSuperseded = errors.New("stopped waiting, because another install has begun or the host is shutting down")

// snapshot returns the state to go back to, and the nodes that are ready. unconfirmed is set if
// that is not the current state, because an earlier change has not worked yet.
func snapshot(
	ctx context.Context,
	next change,
) (previous hostState, ready map[Unit]bool, unconfirmed bool, err error) {
	previous = hostState{Files: map[string]*hostFile{}, Units: map[Unit]unitState{}}
	ready = map[Unit]bool{}
	works := true
	for _, unit := range next.Order {
		status, err := unit.status(ctx)
		previous.Units[unit] = unitState{
			Active:  err == nil || unit.property(ctx, "ActiveState") != "inactive",
			Enabled: unit.property(ctx, "UnitFileState") == "enabled",
		}
		ready[unit] = err == nil && status.Pending == ""
		works = works && (ready[unit] || status.Server != nil && status.Server.Up)
	}
	unconfirmed = !works && readJSON(rollbackFile, &previous) == nil
	for path := range next.Files {
		if _, saved := previous.Files[path]; !saved {
			previous.Files[path], err = readHostFile(path)
			if err != nil {
				return previous, nil, false, err
			}
		}
	}
	return previous, ready, unconfirmed, writeJSON(rollbackFile, previous)
}

// apply moves to the next configuration, and back to the last one that worked if that fails.
func (a applier) apply(ctx context.Context, next change) error {
	uninterrupted := context.WithoutCancel(ctx)
	if next.Files == nil {
		return a.reloadAll(ctx, next)
	}
	previous, ready, unconfirmed, err := snapshot(uninterrupted, next)
	if err != nil {
		return err
	}
	fmt.Fprintln(a.out, "writing the files")
	restart, err := writeFiles(next.Files)
	keysWorkAt := time.Now().Add(keysDelay(previous.Files, next.Files))
	var touched []Unit
	for _, unit := range next.Order {
		if err != nil {
			break
		}
		var refused bool
		if refused, err = a.activate(uninterrupted, unit, next.Units[unit], restart[unit.dropInDir()]); !refused {
			touched = append(touched, unit)
		}
		if err == nil && next.Units[unit].Active {
			joins := !previous.Units[unit].Active && ready[HostUnit] && !slices.Contains(next.Watching, unit)
			err = a.await(ctx, unit, ready[unit] || joins)
		}
		err = unit.explain(err)
	}
	if _, ok := next.Files[keepalivedPath]; ok && err == nil {
		if _, err = systemctl(uninterrupted, "reload-or-restart", "keepalived"); err == nil {
			_, err = systemctl(uninterrupted, "enable", "keepalived")
		} else if previous.Files[keepalivedPath] != nil {
			defer func() { _, _ = systemctl(uninterrupted, "reload-or-restart", "keepalived") }() // after the rollback
		}
	}
	switch {
	case errors.Is(err, errSuperseded):
		return err
	case err == nil:
		// Clients, and the other hosts, rely on a new key as soon as the install has ended.
		_ = retry.Sleep(ctx, time.Until(keysWorkAt))
		stopped := slices.DeleteFunc(touched, func(u Unit) bool { return next.Units[u].Active })
		return cmp.Or(os.Remove(rollbackFile), a.removeServers(uninterrupted, stopped))
	case unconfirmed:
		touched = next.Order
	}
	console.PrintError(a.out, err)
	return a.rollBack(ctx, previous, touched, ready[HostUnit])
}

// reloadAll makes a change without files, which cannot be undone.
func (a applier) reloadAll(ctx context.Context, next change) error {
	for _, unit := range next.Order {
		before, statusErr := unit.status(ctx)
		_, err := a.activate(context.WithoutCancel(ctx), unit, next.Units[unit], next.Restart)
		if err == nil {
			err = a.await(ctx, unit, statusErr == nil && before.Pending == "")
		}
		if err != nil && next.Restart {
			return err
		}
		if err != nil {
			return fmt.Errorf("%s: %w\nthe nodes after it were not reloaded", unit.service(), err)
		}
	}
	return nil
}

// rollBack always returns an error, which says what runs now. touched are the units that have left
// the previous configuration. With inCluster, new servers may have become members.
func (a applier) rollBack(ctx context.Context, previous hostState, touched []Unit, inCluster bool) error {
	uninterrupted := context.WithoutCancel(ctx)
	if len(touched) > 0 {
		fmt.Fprintln(a.out, "undoing the change")
	}
	var errs []error
	var running []Unit
	for _, unit := range slices.Backward(touched) { // new servers first free their GPUs
		if previous.Units[unit].Active {
			running = append(running, unit)
			continue
		}
		_, err := a.activate(uninterrupted, unit, previous.Units[unit], false)
		old, saved := previous.Files[unit.configFile()]
		isNewServer := unit != HostUnit && saved && old == nil
		if err == nil && inCluster && isNewServer {
			err = a.removeServers(uninterrupted, []Unit{unit})
		}
		errs = append(errs, unit.explain(err))
	}
	restart, err := writeFiles(previous.Files)
	_, reloadErr := systemctl(uninterrupted, "daemon-reload")
	errs = append(errs, err, reloadErr)
	for _, unit := range running {
		_, err := a.activate(uninterrupted, unit, previous.Units[unit], restart[unit.dropInDir()])
		if err == nil {
			err = a.await(ctx, unit, false)
		}
		errs = append(errs, unit.explain(err))
	}
	if err = errors.Join(errs...); err == nil {
		err = os.Remove(rollbackFile)
	}
	switch {
	case err != nil:
		return fmt.Errorf("the change failed, and the previous configuration is not running either: %w", err)
	case previous.Units[HostUnit].Active:
		return errors.New("the change failed; the previous configuration is running")
	}
	return errors.New("the service did not start; nothing was installed")
}

// activate has a unit use its files. refused is set if the node has kept its configuration.
func (a applier) activate(ctx context.Context, unit Unit, state unitState, restart bool) (refused bool, err error) {
	began := time.Now()
	service := unit.service()
	atBoot := "disable"
	if state.Enabled {
		atBoot = "enable"
	}
	if _, err := systemctl(ctx, atBoot, service); err != nil { // it includes a daemon-reload
		return false, err
	}
	if state.Active && unit.drained() {
		fmt.Fprintln(a.out, service, "stays stopped, because this host is drained")
		return false, nil
	}
	verb := "reload"
	doing := "reloading " + service
	switch current := unit.property(ctx, "ActiveState"); {
	case !state.Active:
		verb = "stop"
		doing = "stopping " + service
	case current != "active" && current != "reloading":
		verb = "restart"
		doing = "starting " + service
	case restart:
		verb = "restart"
		doing = "restarting " + service
	case current == "reloading":
		// That reload only waits for the server, and systemd would merge this one into it.
		_, _ = systemctl(ctx, "kill", "--kill-who=control", service)
		retry.PollFor(ctx, time.Minute, 100*time.Millisecond, func() bool {
			return unit.property(ctx, "ActiveState") != "reloading"
		})
	}
	if verb == "restart" {
		if err := unit.guardRestart(ctx); err != nil {
			return true, err
		}
	}
	fmt.Fprintln(a.out, doing)
	if _, err := systemctl(ctx, verb, service); err != nil {
		return verb == "reload", fmt.Errorf("'systemctl %s %s' failed:%s",
			verb, strings.TrimSuffix(service, ".service"), unit.journalSince(ctx, began))
	}
	return false, nil
}

// await returns when the model server is up, however long that takes, and with ready also the node.
func (a applier) await(ctx context.Context, unit Unit, ready bool) error {
	if unit.drained() {
		return nil
	}
	began := time.Now()
	restarts := unit.property(ctx, "NRestarts")
	reported := began
	upSince := time.Time{}
	for ; ; _ = retry.Sleep(ctx, 200*time.Millisecond) {
		status, err := unit.status(ctx)
		starting := status.Server != nil && !status.Server.Up
		waitingFor := "the node: " + status.Pending
		switch {
		case ctx.Err() != nil:
			return errSuperseded
		case err != nil && (unit.property(ctx, "NRestarts") != restarts || unit.property(ctx, "MainPID") == "0"):
			return fmt.Errorf("hanode exited:%s", unit.journalSince(ctx, began))
		case err != nil:
			waitingFor = "the node: " + err.Error()
		case starting && status.Server.Blocked != "":
			// That host may be the next to be installed or resumed.
			fmt.Fprintln(a.out, "warning: the model server has not started, and is", status.Server.Blocked)
			return nil
		case status.ServerFailure() != nil:
			return status.ServerFailure()
		case starting:
			// That advice is for a server that should be up.
			detail, _, _ := strings.Cut(status.Server.Detail, ": check that")
			upSince = time.Time{}
			waitingFor = "the model server: " + detail
			if lines := status.Server.Output; len(lines) > 0 {
				waitingFor += "\n  | " + lines[len(lines)-1]
			}
		case !ready || status.Pending == "":
			if status.Server != nil {
				fmt.Fprintln(a.out, describeStarted(status.Server.Detail))
			}
			for _, warning := range status.Warnings {
				fmt.Fprintln(a.out, "warning:", warning)
			}
			return nil
		case upSince.IsZero():
			upSince = time.Now()
		case time.Since(upSince) > rejoinTimeout:
			return fmt.Errorf("the node is not ready %v after the change: %s", rejoinTimeout, status.Pending)
		}
		if time.Since(reported) >= progressEvery {
			reported = time.Now()
			fmt.Fprintf(a.out, "%v: waiting for %s\n", time.Since(began).Round(time.Second), waitingFor)
		}
	}
}

// describeStarted returns the line for a server that needs no more waiting. detail is the result of
// its last health check.
func describeStarted(detail string) string {
	if detail == adapter.ReasonCold {
		return "the node is up, and starts its model server when it is needed"
	}
	if detail == child.ReasonWorker {
		return "the node is up, and runs its rank when the head says so"
	}
	return strings.TrimSuffix("the model server is up: "+detail, ": ")
}

func (u Unit) status(ctx context.Context) (res reloader.Response, err error) {
	pid, _ := strconv.Atoi(u.property(ctx, "MainPID")) // no process has the PID 0
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	err = reload.Call(ctx, pid, reloader.Request{Startup: true}, &res)
	return res, err
}

// journalSince returns the service's last log lines, each after a line break.
func (u Unit) journalSince(ctx context.Context, since time.Time) string {
	_, _ = runTool(ctx, "journalctl", "--sync")
	text, _ := runTool(ctx, "journalctl", "--quiet", "--output=cat", "--lines=15",
		fmt.Sprintf("--since=@%d", since.Unix()), "_SYSTEMD_UNIT="+u.service())
	return strings.ReplaceAll("\n"+cmp.Or(text, "see 'systemctl status "+u.service()+"'"), "\n", "\n  | ")
}

// rebinds reports whether a configuration needs the gate's port at another address, as when the
// host gains or loses the virtual address.
func rebinds(before, after []byte) bool {
	listen := func(text []byte) (host, port string) {
		var o config.Options
		_ = input.DecodeYAML(text, &o) // a missing file has no port
		host, port, _ = net.SplitHostPort(o.Gate.Listen)
		return host, port
	}
	oldHost, oldPort := listen(before)
	host, port := listen(after)
	return port != "" && port == oldPort && host != oldHost
}

// changesVersion reports whether a configuration gives the server another model version. A reload
// would keep a server whose command is the same.
func changesVersion(before, after []byte) bool {
	server := func(text []byte) provision.ServerConfig {
		return provision.Files{provision.ConfigFile: string(text)}.ServerConfig("")
	}
	return server(before).RestartsForVersion(server(after))
}

// changesUnit reports whether a new content of a drop-in needs a restart. The host's own node, which has
// the clients' port, does not restart only to lose the access that its model server has needed.
func changesUnit(path string, before, after []byte) bool {
	had := processSettings(before)
	wants := processSettings(after)
	if filepath.Dir(path) != HostUnit.dropInDir() {
		return !slices.Equal(had, wants)
	}
	return slices.ContainsFunc(wants, func(line string) bool { return !slices.Contains(had, line) })
}

// mountDependency matches a line that only orders the next start of a unit after a mount.
var mountDependency = regexp.MustCompile(`^(Wants|After)=\S+\.mount$`)

// processSettings returns the lines of a drop-in that a running process does not get without a restart.
func processSettings(dropIn []byte) []string {
	return slices.DeleteFunc(strings.Split(string(dropIn), "\n"), func(line string) bool {
		isHeading := line == dropInHeader || strings.HasPrefix(line, "[")
		return line == "" || isHeading || mountDependency.MatchString(line)
	})
}

// writeFiles returns the drop-in directories of the units with a change that a reload would not
// apply.
func writeFiles(files map[string]*hostFile) (restart map[string]bool, err error) {
	restart = map[string]bool{}
	for path, file := range files {
		old, _ := os.ReadFile(path)
		data := cmp.Or(file, &hostFile{}).Data
		switch {
		case strings.HasPrefix(path, unitDir+"/") && changesUnit(path, old, data):
			restart[filepath.Dir(path)] = true
		case path == HostUnit.configFile() && rebinds(old, data):
			restart[HostUnit.dropInDir()] = true
		case filepath.Base(path) == provision.ConfigFile && changesVersion(old, data):
			unit := Unit(strings.Trim(strings.TrimPrefix(filepath.Dir(path), configDir), "/"))
			restart[unit.dropInDir()] = true
		}
		err = errors.Join(err, file.write(path))
	}
	return restart, err
}

func writeJSON(path string, value any) error {
	data, err := json.Marshal(value)
	return cmp.Or(err, fsutil.WriteFile(path, data))
}

func readJSON(path string, value any) error {
	data, err := os.ReadFile(path)
	return cmp.Or(err, json.Unmarshal(data, value))
}
