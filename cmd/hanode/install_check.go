// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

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
	"strconv"
	"strings"

	"github.com/prometheus/procfs"
	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/cluster/provision"
)

// newInstallCheckCommand is the part of "hanode install" that runs in a copy of the service.
func newInstallCheckCommand() *cobra.Command {
	return withOptions(&cobra.Command{Use: "install-check", Hidden: true}, func(cmd *cobra.Command, o options) error {
		return errors.Join(checkOptions(cmd.Context(), o, cmd.ErrOrStderr()),
			checkAccess(cmd.Context(), o, cmd.ErrOrStderr()))
	})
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
func (in *installation) checkInSandbox(ctx context.Context, work string, stderr io.Writer) error {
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
			if err := installedFile(path, data).write(filepath.Join(stage, name)); err != nil {
				return err
			}
		}
	}
	text, err := in.unitText(ctx)
	if err != nil {
		return err
	}
	text = strings.NewReplacer("%%", "%%", "%i", string(in.unit)).Replace(text)
	text = strings.ReplaceAll(text, filepath.Join(in.unit.configDir(), envFile),
		filepath.Join(stage, string(in.unit), envFile))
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

// checkTarget finds a target at which no server will respond. A wrapper may listen on another port
// than its command names, so that is an error only if the installed configuration shows that it
// does not.
func checkTarget(o, installed options, stderr io.Writer) error {
	if len(o.Child.Command) == 0 {
		for _, in := range o.Instances {
			address := addressOf(in.Target)
			if host, _, _ := net.SplitHostPort(address); input.Loopback(host) && portOwner(address) == "" {
				fmt.Fprintf(stderr, "hanode: warning: nothing listens on %s: "+
					"start the model server, or correct the instance's target\n",
					address)
			}
		}
		return nil
	}
	if containerOf(o) != nil { // the port in its command may be inside the container
		return nil
	}
	ports := func(o options) (command, target string) {
		if len(o.Instances) > 0 {
			_, target, _ = net.SplitHostPort(addressOf(o.Instances[0].Target))
		}
		return provision.CommandPort(o.Child.Command), target
	}
	command, target := ports(o)
	if command == "" || target == "" || command == target {
		return nil
	}
	err := fmt.Errorf("the server's command has port %s, but the instance's target has %s: make them the same in %s",
		command, target, provision.ConfigFile)
	if command, target := ports(installed); isKnownServer(o.Child.Command) || command != "" && command == target {
		return err
	}
	fmt.Fprintln(stderr, "hanode: warning:", err)
	return nil
}

// ollamaService and ollamaStore are those of Ollama's own installer.
const ollamaService, ollamaStore = "ollama.service", "/usr/share/ollama/.ollama/models"

// ownService matches the nodes' units, and containerService those that hold the port of a
// container.
var ownService, containerService = regexp.MustCompile(
	`^hanode(?:@.+)?\.service$`,
), regexp.MustCompile(`docker|podman|conmon`)

// checkNeighbors refuses ports that another service has, or will take at the next boot.
func (in *installation) checkNeighbors(ctx context.Context, installed options, stderr io.Writer) error {
	o := in.options
	for _, address := range []string{o.Listen, o.HTTPListen, o.APIListen, o.Gate.Listen} {
		if owner := portOwner(address); owner != "" && !ownService.MatchString(owner) {
			return fmt.Errorf("%s is in use by %s: stop it, or choose another port in %s",
				address, owner, provision.ConfigFile)
		}
	}
	if len(o.Child.Command) == 0 {
		return nil
	}
	address := addressOf(o.Instances[0].Target)
	owner := portOwner(address)
	isOllama := o.Instances[0].Kind == "ollama"
	published := containerOf(o) != nil &&
		(containerService.MatchString(owner) ||
			slices.ContainsFunc(installed.Instances, func(i instanceOptions) bool {
				return addressOf(i.Target) == address
			}))
	if ownService.MatchString(owner) || published {
		owner = ""
	}
	if owner == "" &&
		isOllama &&
		strings.HasSuffix(address, ":11434") &&
		serviceProperty(ctx, ollamaService, "UnitFileState") == "enabled" {
		owner = ollamaService
	}
	if owner != "" {
		return fmt.Errorf("the model server's address %s is in use by %s\n"+
			"to use that server as it is, with its models, remove the child section from %s\n"+
			"to let hanode start and restart the server, stop and disable the other one",
			address, owner,
			provision.ConfigFile)
	}
	pulled := func(store string) bool {
		models, _ := os.ReadDir(filepath.Join(store, "manifests"))
		return len(models) > 0
	}
	if isOllama &&
		pulled(ollamaStore) &&
		!pulled("/var/cache/hanode/.ollama/models") &&
		serverVariable(o.Child.Command, in.variable, "OLLAMA_MODELS") == "" {
		fmt.Fprintf(stderr, "hanode: warning: this server will not see the models that Ollama's own service has "+
			"pulled. To use them, run "+
			"'mv %s /srv/ollama && chown -R hanode: "+
			"/srv/ollama', put OLLAMA_MODELS=/srv/ollama into %s, and install again\n",
			ollamaStore, envFile)
	}
	return nil
}

// portOwner names the service or process that listens on an address, or is empty.
func portOwner(address string) string {
	const listening = 0x0a
	host, port, _ := net.SplitHostPort(address)
	ip := net.ParseIP(strings.Replace(host, "localhost", "127.0.0.1", 1))
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return ""
	}
	v4, _ := fs.NetTCP()  //nolint:staticcheck // deprecated for its speed, which one call does not need
	v6, _ := fs.NetTCP6() //nolint:staticcheck // likewise; IPv6 may be off
	for _, socket := range slices.Concat(v4, v6) {
		overlaps := host == "" || ip.IsUnspecified() || socket.LocalAddr.IsUnspecified() || socket.LocalAddr.Equal(ip)
		if socket.St == listening && strconv.FormatUint(socket.LocalPort, 10) == port && overlaps {
			return socketOwner(fs, socket.Inode)
		}
	}
	return ""
}

func socketOwner(fs procfs.FS, inode uint64) string {
	processes, _ := fs.AllProcs()
	for _, p := range processes {
		if files, _ := p.FileDescriptorTargets(); !slices.Contains(files, fmt.Sprintf("socket:[%d]", inode)) {
			continue
		}
		groups, _ := p.Cgroups()
		for _, group := range groups {
			name := filepath.Base(group.Path)
			if strings.HasSuffix(name, ".service") &&
				!strings.HasPrefix(name, "ssh") &&
				!strings.HasPrefix(name, "user@") {
				return name
			}
		}
		name, _ := p.Comm()
		return fmt.Sprintf("process %d (%q)", p.PID, name)
	}
	return "" // it has just exited
}
