// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/procfs"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
)

// checkTarget finds a target at which no server will respond. A wrapper may listen on another port
// than its command names, so that is an error only if the installed configuration shows that it
// does not.
func (in *installation) checkTarget(installed config.Options, stderr io.Writer) error {
	o := in.options
	if len(o.Child.Command) == 0 {
		for _, watched := range o.Instances {
			address := config.AddressOf(watched.Target)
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
	ports := func(o config.Options) (command, target string) {
		// An InstanceService may have a port of its own, beside the one for clients.
		if len(o.Instances) > 0 && o.Instances[0].Kind != adapter.KindGRPC {
			_, target, _ = net.SplitHostPort(config.AddressOf(o.Instances[0].Target))
		}
		return provision.CommandPort(o.Child.Command), target
	}
	command, target := ports(o)
	if command == "" || target == "" || command == target {
		return nil
	}
	err := fmt.Errorf("the server's command has port %s, but the instance's target has %s: make them the same in %s",
		command, target, in.advice.settings)
	if command, target := ports(installed); isKnownServer(o.Child.Command) || command != "" && command == target {
		return err
	}
	fmt.Fprintln(stderr, "hanode: warning:", err)
	return nil
}

// What Ollama's own installer sets up.
const (
	ollamaService = "ollama.service"
	ollamaStore   = "/usr/share/ollama/.ollama/models"
)

var (
	// ownService matches the nodes' units.
	ownService = regexp.MustCompile(`^hanode(?:@.+)?\.service$`)
	// containerService matches the services that hold the port of a container.
	containerService = regexp.MustCompile(`docker|podman|conmon`)
)

// checkNeighbors refuses ports that another service has, or will take at the next boot.
func (in *installation) checkNeighbors(ctx context.Context, installed config.Options, stderr io.Writer) error {
	o := in.options
	for _, address := range []string{o.Listen, o.HTTPListen, o.APIListen, o.Gate.Listen} {
		if owner := portOwner(address); owner != "" && !ownService.MatchString(owner) {
			return fmt.Errorf("%s is in use by %s: %s", address, owner, in.advice.freePort)
		}
	}
	if len(o.Child.Command) == 0 || o.Child.IsWorker() {
		return nil
	}
	address := config.AddressOf(o.Instances[0].Target)
	owner := portOwner(address)
	isOllama := o.Instances[0].Kind == "ollama"
	published := containerOf(o) != nil &&
		(containerService.MatchString(owner) ||
			slices.ContainsFunc(installed.Instances, func(i config.Instance) bool {
				return config.AddressOf(i.Target) == address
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
			"to use that server as it is, with its models, remove %s from %s\n"+
			"to let hanode start and restart the server, stop and disable the other one",
			address, owner, in.advice.command, in.advice.settings)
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
			"pulled. To use them, run 'mv %s /srv/ollama && chown -R hanode: /srv/ollama', %s\n",
			ollamaStore, in.advice.useOllamaStore)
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
