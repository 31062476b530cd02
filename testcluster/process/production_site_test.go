// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

var (
	hostImage = flag.String("host-image", "",
		"root file system from testcluster/systemd/hosts.sh; empty: the production tests are skipped")
	packageFile = flag.String("package", "", "the .deb of this checkout, for the production tests")
)

// The hosts of a site are 10.0.0.N.
const witnessHost, operatorHost = 3, 9

const (
	siteRelay, siteServer = "127.0.0.1:8079", "127.0.0.1:7302"
	dropIns               = "/etc/systemd/system/hanode.service.d"
	serverDropIns         = "/etc/systemd/system/hanode@.service.d"
	// siteTimeout covers the start of a Python server with cold caches on a busy machine.
	siteTimeout = 10 * time.Minute
)

// site is an operator's machine and hosts that run systemd, in namespaces with no route to the
// outside.
type site struct {
	t     *testing.T
	env   []string
	hosts []int
	// patience bounds await.
	patience time.Duration
}

// newSite boots the hosts and installs a package on them, or without one only on the operator's.
// binds are SOURCE:TARGET.
func newSite(t *testing.T, deb string, hosts []int, binds ...string) *site {
	if *hostImage == "" {
		t.Skip("it needs root and the hosts' image: use make test-production")
	}
	binds = append(binds, cmp.Or(deb, *packageFile)+":/srv/first.deb", *packageFile+":/srv/hastate.deb")
	s := &site{
		t:        t,
		hosts:    hosts,
		patience: 2 * patience,
		env:      append(os.Environ(), "IMAGE="+*hostImage, "HOSTS="+t.TempDir(), "BINDS="+strings.Join(binds, " ")),
	}
	lan := s.rig(context.WithoutCancel(t.Context()), "lan")
	lan.Stderr = os.Stderr
	hold, holdErr := lan.StdinPipe()
	ready, readyErr := lan.StdoutPipe()
	if err := cmp.Or(holdErr, readyErr, lan.Start()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		for _, host := range s.hosts {
			if t.Failed() {
				t.Log(s.try(host, "journalctl -n 30 -o short-precise -u 'hanode*' -u keepalived"))
			}
		}
		if err := cmp.Or(hold.Close(), lan.Wait()); err != nil {
			t.Error("power off:", err)
		}
	})
	if _, err := ready.Read(make([]byte, 16)); err != nil {
		t.Fatal("create the network:", err)
	}
	boot := []string{"boot", strconv.Itoa(operatorHost)}
	for _, host := range hosts {
		boot = append(boot, strconv.Itoa(host))
	}
	s.must(s.run(boot...))
	s.on(operatorHost, "dpkg -i /srv/first.deb; ln -s /srv/hastate.deb /home/op/hastate_test_linux_amd64.deb")
	for _, host := range hosts {
		if deb != "" {
			s.on(host, "dpkg -i /srv/first.deb")
		}
		// The long lease of wan keeps the test's own load from causing a failover.
		s.on(host, "systemctl set-environment HANODE_PROFILE=wan; mkdir /etc/systemd/system.conf.d;"+
			`printf '[Manager]\nDefaultEnvironment=HANODE_PROFILE=wan\n' >/etc/systemd/system.conf.d/test.conf`)
	}
	return s
}

func (s *site) rig(ctx context.Context, args ...string) *exec.Cmd {
	script, _ := filepath.Abs("../systemd/hosts.sh")
	cmd := exec.CommandContext(ctx, script, args...)
	cmd.Env, cmd.WaitDelay = s.env, time.Second
	return cmd
}

// run has both outputs in stdout.
func (s *site) run(args ...string) result {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.t.Context()), siteTimeout)
	defer cancel()
	cmd := s.rig(ctx, args...)
	out, _ := cmd.CombinedOutput() // the exit code has the error
	return result{args: args, code: cmd.ProcessState.ExitCode(), stdout: string(out)}
}

func (s *site) must(r result) string {
	s.t.Helper()
	if r.code != 0 {
		s.t.Fatal(r)
	}
	return strings.TrimSpace(r.stdout)
}

// try runs a script as root on a host, or as the operator on operatorHost.
func (s *site) try(host int, script string) result {
	if host == operatorHost && !strings.HasPrefix(script, "dpkg ") {
		return s.run("op", strconv.Itoa(host), script)
	}
	return s.run("on", strconv.Itoa(host), script)
}

func (s *site) on(host int, script string) string {
	s.t.Helper()
	return s.must(s.try(host, script))
}

// expect checks a script's exit code, and that it prints each of want.
func (s *site) expect(host int, script string, code int, want ...string) {
	s.t.Helper()
	r := s.try(host, script)
	for _, text := range append(want, "") {
		if r.code != code || !strings.Contains(r.stdout, text) {
			s.t.Fatalf("want exit %d and %q: %v", code, text, r)
		}
	}
}

// await repeats a script until it prints want.
func (s *site) await(host int, script, want string) {
	s.t.Helper()
	deadline := time.Now().Add(s.patience)
	for {
		r := s.try(host, "sleep 0.3; "+script)
		if strings.Contains(r.stdout, want) {
			return
		}
		if time.Now().After(deadline) {
			s.t.Fatalf("want %q: %v", want, r)
		}
	}
}

// awaitHealthy waits for all voters, and for two servers with their models loaded.
func (s *site) awaitHealthy() {
	s.t.Helper()
	s.await(
		operatorHost,
		`s=$(hactl status -o wide); echo "$s"; [[ $s = *"1 of 1 eligible"* && $s = *"voters: 3 of 3"* ]]; `+
			`echo "loaded $(grep -cE ':[0-9]+ +ready' <<<"$s")"`,
		"loaded 2",
	)
}

// pid is that of a host's systemd.
func (s *site) pid(host int) int {
	s.t.Helper()
	pid, err := strconv.Atoi(s.must(s.run("pid", strconv.Itoa(host))))
	if err != nil {
		s.t.Fatal(err)
	}
	return pid
}

func (s *site) powerOff(host int) { s.must(s.run("cut", strconv.Itoa(host))) }

func (s *site) reboot(host int) {
	s.t.Helper()
	before := strconv.Itoa(s.pid(host))
	s.on(host, "systemd-run --on-active=1 --timer-property=AccuracySec=1ms systemctl reboot")
	// No command may run on a host that shuts down: its last step would stop nsenter, which then
	// never reaps.
	eventually(s.t, "the shutdown", func() error {
		if _, err := os.Stat("/proc/" + before); err == nil {
			return os.ErrExist
		}
		return nil
	})
	s.await(host, "systemctl is-active hanode | sed s/^/is:/", "is:active")
}

// installCommand is the command that init prints for one host.
func installCommand(host int, flags string) string {
	return fmt.Sprintf("scp -r prod/10.0.0.%d 10.0.0.%[1]d: && ssh -t 10.0.0.%[1]d sudo hanode install %s 10.0.0.%[1]d",
		host, flags)
}

// inNetworkOf opens a socket in the network namespace of a process.
func inNetworkOf[T any](pid int, open func(network, address string) (T, error), address string) (socket T, err error) {
	runtime.LockOSThread()
	own, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return socket, err
	}
	defer own.Close()
	other, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", pid))
	if err == nil {
		err = cmp.Or(unix.Setns(int(other.Fd()), unix.CLONE_NEWNET), other.Close())
	}
	if err == nil {
		socket, err = open("tcp", address)
	}
	if unix.Setns(int(own.Fd()), unix.CLONE_NEWNET) == nil {
		runtime.UnlockOSThread()
	}
	return socket, err
}

// relay forwards a host's gate to its model server. A tiny model finishes in milliseconds, so the
// site's first tool call stops halfway, and its host is stored in stalled.
func (s *site) relay(host int, stalled *atomic.Int32) {
	s.on(host,
		"mkdir -p "+serverDropIns+"; printf '[Service]\\nEnvironment=HANODE_INSTANCE_ADDRESS="+siteRelay+"\\n' >"+
			serverDropIns+"/relay.conf")
	pid := s.pid(host)
	listener, err := inNetworkOf(pid, net.Listen, siteRelay)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { listener.Close() })
	forward := func(gate net.Conn) {
		defer gate.Close()
		server, err := inNetworkOf(pid, net.Dial, siteServer)
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(server, gate)
			server.Close()
		}()
		buffer := make([]byte, 1<<16)
		for {
			n, err := server.Read(buffer)
			if err != nil {
				return
			}
			part := buffer[:n]
			at := bytes.Index(bytes.ToLower(part), []byte(" arg5"))
			if at >= 0 && stalled.CompareAndSwap(0, int32(host)) {
				_, _ = gate.Write(part[:at])
				<-s.t.Context().Done()
				return
			}
			_, _ = gate.Write(part)
		}
	}
	go func() {
		for gate, err := listener.Accept(); err == nil; gate, err = listener.Accept() {
			go forward(gate)
		}
	}()
}
