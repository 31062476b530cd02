// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/process/proc"
	"github.com/hastate/hastate/testcluster/gguf"
)

// namespaceSite is an operator's machine and hosts on one bridge, in namespaces that have no route to the outside.
type namespaceSite struct {
	t        *testing.T
	dir      string
	operator *proc.Process
	hosts    map[string]*proc.Process // by address
}

// sitePrelude defines the operator's commands. The file pid-ADDRESS has the process that holds a host's namespaces.
const sitePrelude = `
ssh() {
  [ $1 != -t ] || shift
  local pid=$(<pid-$1) command="${*:2}" relay=
  ! grep -q ^instances prod/$1/hanode.yaml || relay=HANODE_INSTANCE_ADDRESS=` + siteRelay + `
  nsenter -t $pid -n -m --pid=/proc/$pid/ns/pid_for_children env -i $relay PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    bash -ec "cd /run/home; ${command#sudo }"
}
scp() { tar -C $(dirname $2) -c $(basename $2) | ssh ${3%:} tar -x; }
`

const siteRelay, siteServer = "127.0.0.1:8079", "127.0.0.1:8080"

func newNamespaceSite(t *testing.T) *namespaceSite {
	s := &namespaceSite{t: t, dir: t.TempDir(), hosts: map[string]*proc.Process{}}
	if err := os.WriteFile(filepath.Join(s.dir, "model.gguf"), gguf.Scripted(), 0o600); err != nil {
		t.Fatal(err)
	}
	s.operator = s.unshare("operator", "--net", "sh", "-c", "echo booted; exec tail -f /dev/null")
	s.ok("ip link add lan type bridge; ip address add 10.0.0.254/24 dev lan; ip link set dev lan address 02:00:00:00:00:fe up")
	return s
}

func (s *namespaceSite) unshare(name string, args ...string) *proc.Process {
	p := start(s.t, proc.Spec{Name: name, Path: program(s.t, "unshare", "apt install util-linux"), Args: args})
	s.t.Cleanup(func() {
		if s.t.Failed() {
			s.t.Logf("%s:\n%s", name, p.Tail())
		}
	})
	eventually(s.t, "the boot of "+name, func() error {
		if !p.Running() {
			s.t.Fatalf("%s has exited", name)
		}
		if !strings.Contains(p.Tail(), "booted") {
			return errors.New(p.Tail())
		}
		return nil
	})
	return p
}

// boot starts a host. Its port on the bridge is named after its address.
func (s *namespaceSite) boot(address string) {
	s.hosts[address] = s.unshare(address, "--net", "--mount", "--pid", "--mount-proc", "--kill-child",
		"testdata/production/boot.sh", hanodePath, *llamaServerPath, filepath.Join(s.dir, "model.gguf"))
	s.ok(fmt.Sprintf(`echo %[2]d >pid-%[1]s; ip link add name %[1]s master lan up type veth peer name ens7 netns %[2]d
		nsenter -t %[2]d -n sh -ec 'ip address add %[1]s/24 dev ens7; ip link set ens7 up'`, address, s.hosts[address].Pid()))
}

// powerOff disconnects a host first, so that its peers get no TCP reset.
func (s *namespaceSite) powerOff(address string) {
	s.ok("ip link delete dev " + address)
	kill(s.t, s.hosts[address])
}

// shell describes a script on the operator's machine.
func (s *namespaceSite) shell(script string) proc.Spec {
	return proc.Spec{Name: script, Path: program(s.t, "nsenter", "apt install util-linux"), Args: []string{
		"-t", fmt.Sprint(s.operator.Pid()), "-n", "env", "-i", "-C", s.dir, "HOME=" + s.dir, "PATH=" + filepath.Dir(hactlPath) + ":" + os.Getenv("PATH"),
		"bash", "-ec", sitePrelude + script,
	}}
}

func (s *namespaceSite) run(script string) result {
	spec := s.shell(script)
	r := runProgram(s.t, nil, spec.Path, spec.Args...)
	r.args = []string{script}
	return r
}

func (s *namespaceSite) ok(script string) string {
	s.t.Helper()
	r := s.run(script)
	if r.code != 0 {
		s.t.Fatal(r)
	}
	return r.stdout
}

// await repeats a script until it prints want.
func (s *namespaceSite) await(script, want string) {
	s.t.Helper()
	eventually(s.t, want, func() error {
		if r := s.run("sleep 0.2; " + script); !strings.Contains(r.stdout, want) {
			return errors.New(r.String())
		}
		return nil
	})
}

// inNetworkOf opens a socket in the network namespace of p.
func inNetworkOf[T any](p *proc.Process, open func(network, address string) (T, error), address string) (socket T, err error) {
	runtime.LockOSThread()
	own, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return socket, err
	}
	defer own.Close()
	other, err := os.Open(fmt.Sprintf("/proc/%d/ns/net", p.Pid()))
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

// relay forwards a host's gate to its model server. A tiny model finishes in milliseconds, so the site's
// first tool call stops halfway, and its host is stored in stalled.
func (s *namespaceSite) relay(address string, stalled *atomic.Pointer[string]) {
	host := s.hosts[address]
	listener, err := inNetworkOf(host, net.Listen, siteRelay)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { listener.Close() })
	forward := func(gate net.Conn) {
		defer gate.Close()
		server, err := inNetworkOf(host, net.Dial, siteServer)
		if err != nil {
			return
		}
		go func() { _, _ = io.Copy(server, gate); server.Close() }()
		for buffer := make([]byte, 1<<16); ; {
			n, err := server.Read(buffer)
			if err != nil {
				return
			}
			part := buffer[:n]
			if at := bytes.Index(bytes.ToLower(part), []byte(" arg5")); at >= 0 && stalled.CompareAndSwap(nil, &address) {
				_, _ = gate.Write(part[:at])
				<-host.Exited()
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
