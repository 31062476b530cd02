// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/hanode/config"
)

// check finds what would keep the nodes from running on this host.
func (p *Plan) check(ctx context.Context, units []Unit, work string, stderr io.Writer) (err error) {
	for _, in := range p.nodes {
		if !slices.Contains(units, in.unit) {
			continue
		}
		installed := in.unit.installedOptions()
		if err := in.checkTarget(installed, stderr); err != nil {
			return in.unit.explain(err)
		}
		if err := in.checkNeighbors(ctx, installed, stderr); err != nil {
			return in.unit.explain(err)
		}
	}
	for _, in := range p.nodes {
		if !slices.Contains(units, in.unit) {
			continue
		}
		var undo func()
		if undo, err = in.createDirectories(ctx, stderr); err == nil {
			err = in.checkInSandbox(ctx, p.secret, work, stderr)
		}
		defer func() {
			if err != nil {
				undo()
			}
		}()
		if err != nil {
			return in.unit.explain(err)
		}
	}
	return nil
}

// relativePath matches an argument that is clearly a relative path. A word like org/model may be a
// name.
var relativePath = regexp.MustCompile(`^(?:[\w-]+=)?(?:\.\.?|~)/`)

// checkHost refuses another host's directory, and paths that root can use but the service cannot.
func (in *installation) checkHost() error {
	o := in.options
	command := hostCommand(in.options)
	if host, _, err := net.SplitHostPort(o.Listen); err == nil && net.ParseIP(host) != nil {
		if l, err := net.Listen("tcp", net.JoinHostPort(host, "0")); err == nil {
			_ = l.Close()
		} else if errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("the directory is for %s, which is not an address of this host", host)
		}
	}
	if fsutil.IsFile(filepath.Join(in.unit.dropInDir(), "override.conf")) ||
		in.unit != HostUnit && fsutil.IsFile(unitDir+"/hanode@.service.d/override.conf") {
		return nil // "systemctl edit" may have opened the sandbox
	}
	for _, word := range slices.Concat([]string{backupDirOf(o)}, command, in.writable) {
		if m := sandboxedPath.FindStringSubmatch(word); m != nil {
			return fmt.Errorf("the service's sandbox hides %s: "+
				"use a path under /opt or /srv in %s, or open the sandbox with 'systemctl edit %s'",
				m[1], in.advice.paths, in.unit.editName())
		}
	}
	for i, word := range command {
		if relativePath.MatchString(word) || i == 0 && strings.Index(word, "/") > 0 {
			return fmt.Errorf("the path in %s is relative, but the service has another working directory: "+
				"use an absolute path under /opt or /srv in %s",
				word, in.advice.settings)
		}
	}
	return nil
}

// checkOverrides turn a copy of the service into one run of install-check, with the staged files in
// place of /etc/hanode.
const checkOverrides = `
[Unit]
Description=Check of a new hanode configuration
[Service]
Type=oneshot
Restart=no
WatchdogSec=0
TimeoutStartSec=2min
RuntimeDirectoryPreserve=yes
ExecCondition=
ExecStartPre=
ExecStartPost=
ExecReload=
ExecStop=
ExecStopPost=
ExecStart=
ExecStart=/usr/bin/hanode install-check --config %[3]s/hanode.yaml
BindReadOnlyPaths=%[1]s:/etc/hanode
StandardOutput=append:%[2]s
StandardError=inherit
`

// checkInSandbox checks the new files as the service's user, with its environment, and in its
// sandbox, including the operator's own drop-ins. work is a private directory.
func (in *installation) checkInSandbox(ctx context.Context, secret secrets, work string, stderr io.Writer) error {
	stage := filepath.Join(work, "etc")
	output := filepath.Join(work, "check.log")
	defer func() {
		_ = os.RemoveAll(stage)
		_ = os.Remove(output)
	}()
	if _, err := runTool(ctx, "cp", "-a", configDir+"/.", stage); err != nil {
		return fmt.Errorf("install the hastate package first: %w", err)
	}
	for path, data := range in.files {
		if name, ok := strings.CutPrefix(path, configDir+"/"); ok {
			if err := stageFile(filepath.Join(stage, name), secret.file(path, data)); err != nil {
				return err
			}
		}
	}
	text, err := in.unitText(ctx)
	if err != nil {
		return err
	}
	text = strings.NewReplacer("%%", "%%", "%i", string(in.unit)).Replace(text)
	if err := in.checkPassesSecrets(text); err != nil {
		return err
	}
	for _, name := range []string{config.EnvFile, config.SecretsFile} {
		text = strings.ReplaceAll(text, filepath.Join(in.unit.configDir(), name),
			filepath.Join(stage, string(in.unit), name))
	}
	text += fmt.Sprintf(checkOverrides, stage, output, in.unit.configDir())
	name := filepath.Base(work) + "-check" + string(in.unit) + ".service"
	path := filepath.Join("/run/systemd/system", name)
	defer func() {
		ctx := context.WithoutCancel(ctx)
		_, _ = systemctl(ctx, "stop", name) // after Ctrl-C
		_, _ = systemctl(ctx, "reset-failed", name)
		_ = os.Remove(path)
	}()
	if err := (&hostFile{Data: []byte(text), Mode: 0o600}).write(path); err != nil {
		return err
	}
	_, err = systemctl(ctx, "start", name)
	said, _ := os.ReadFile(output)
	var problems []error
	for line := range strings.Lines(string(said)) {
		if err == nil || strings.HasPrefix(line, "hanode: warning:") {
			fmt.Fprint(stderr, line)
		} else if !strings.HasPrefix(line, "See 'hanode ") {
			problems = append(problems, errors.New(strings.TrimSpace(strings.TrimPrefix(line, "hanode: "))))
		}
	}
	return cmp.Or(errors.Join(problems...), err)
}

// stageFile writes a file into the copy of /etc/hanode, whose links still lead to the keys in use.
func stageFile(path string, file *hostFile) error {
	if file == nil {
		return os.RemoveAll(path)
	}
	file.StoredAt = ""
	return file.write(path)
}

// unitText returns the unit and its drop-ins, as they will be after the installation.
func (in *installation) unitText(ctx context.Context) (string, error) {
	if _, err := systemctl(ctx, "daemon-reload"); err != nil {
		return "", err
	}
	service := in.unit.service()
	fragment := serviceProperty(ctx, service, "FragmentPath")
	if state := serviceProperty(ctx, service, "LoadState"); state != "loaded" {
		return "", fmt.Errorf("%s is %s: install the hastate package, or see 'systemctl status %[1]s'", service, state)
	}
	dropIns := map[string]string{} // systemd applies them in the order of their names
	for _, path := range append(
		strings.Fields(serviceProperty(ctx, service, "DropInPaths")),
		slices.Collect(maps.Keys(in.files))...,
	) {
		if _, planned := in.files[path]; !planned || filepath.Dir(path) == in.unit.dropInDir() {
			dropIns[filepath.Base(path)] = path
		}
	}
	dropIns[""] = fragment
	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(dropIns)) {
		data, planned := in.files[dropIns[name]]
		if !planned {
			var err error
			if data, err = os.ReadFile(dropIns[name]); err != nil {
				return "", err
			}
		}
		text.WriteString(string(data) + "\n")
	}
	return text.String(), nil
}
