// SPDX-License-Identifier: Apache-2.0

package confine

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
)

const (
	// versionVariable gives a helper an older Landlock.
	versionVariable = "TEST_LANDLOCK_VERSION"
	// starterArgument makes the test's program start a script with ForkExec, and dialerArgument connect
	// to a socket.
	starterArgument, dialerArgument = "start-confined", "dial"
	nobody                          = 65534
)

func TestMain(m *testing.M) {
	var version int
	if _, err := fmt.Sscan(os.Getenv(versionVariable), &version); err == nil {
		landlockVersion = func() int { return version }
	}
	switch {
	case Help(os.Args):
	case len(os.Args) == 4 && os.Args[1] == starterArgument:
		var policy Policy
		_ = json.Unmarshal([]byte(os.Args[2]), &policy)
		fmt.Print(runScript(policy, true, os.Args[3]))
	case len(os.Args) == 3 && os.Args[1] == dialerArgument:
		if conn, err := net.Dial("unix", os.Args[2]); err == nil {
			_, _ = io.ReadAll(conn)
		}
	default:
		m.Run()
	}
}

// runScript returns the gaps, followed by what a confined script prints.
func runScript(policy Policy, tryMounts bool, script string, env ...string) string {
	runtime.LockOSThread() // the script dies with its thread
	defer runtime.UnlockOSThread()
	output, theirs, err := os.Pipe()
	if err != nil {
		return err.Error()
	}
	defer output.Close()
	attr := syscall.ProcAttr{
		Env: append(
			os.Environ(),
			env...),
		Files: []uintptr{0, theirs.Fd(), 2, ^uintptr(0)},
		Sys:   &syscall.SysProcAttr{},
	}
	argv := []string{"sh", "-c", "exec 2>/dev/null\n" + script}

	var pid int
	var result report
	if tryMounts {
		pid, result.Gaps, err = policy.ForkExec("/bin/sh", argv, &attr)
	} else {
		pid, result = startHelper(order{Policy: policy, Path: "/bin/sh"}, argv, attr)
	}
	_ = theirs.Close()
	if err != nil || result.Failure != "" {
		return fmt.Sprint("not started: ", err, result.Failure)
	}
	printed, _ := io.ReadAll(output)
	_, _ = syscall.Wait4(pid, nil, 0, nil)
	return strings.Join(append(result.Gaps, string(printed)), "\n")
}

// host returns a directory with a node's files and a server's, and the policy for that server.
func host(t *testing.T) (dir string, policy Policy) {
	t.Helper()
	dir = t.TempDir()
	for name, text := range map[string]string{
		"data/state.db": "secret", "data/tls/own.key": "own", "data/other/file": "secret",
		"certs/node.key": "secret", "certs/ca.pem": "public", "models/weights": "weights",
	} {
		path := filepath.Join(dir, name)
		must(t, os.MkdirAll(filepath.Dir(path), 0o755))
		must(t, os.WriteFile(path, []byte(text), 0o644))
	}
	// An earlier server has left these.
	must(t, os.Symlink(dir+"/data/other", dir+"/data/planted"))
	must(t, os.Symlink(dir+"/data/other", dir+"/planted"))
	return dir, Policy{
		Hidden:   []string{dir + "/data", dir + "/certs/node.key", dir + "/missing"},
		Readable: []string{dir + "/data/tls"},
		Caches:   []string{dir + "/data/.cache", dir + "/.cache", dir + "/data/planted", dir + "/planted"},
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func needLandlock(t *testing.T, version int) {
	t.Helper()
	if landlockVersion() < version {
		t.Skipf("this kernel lacks version %d of Landlock", version)
	}
}

// fileScript prints "lacks" for what a server needs and cannot do, and "has" for the opposite.
const fileScript = `
cat data/state.db data/other/file data/planted/file planted/file certs/node.key /proc/$PPID/cwd/data/state.db
cat /proc/$PPID/root$PWD/data/state.db
mv data moved && echo has moved
ln certs/node.key models/link && cat models/link
echo changed >data/tls/own.key && echo has written
echo changed >data/state.db && echo has written what will be lost
[ "$(cat data/tls/own.key certs/ca.pem models/weights)" = ownpublicweights ] || echo lacks its files
for cache in .cache data/.cache models; do
  mkdir -p $cache/a && echo x >$cache/a/file && mv $cache/a/file $cache && grep -q x $cache/file || echo lacks $cache
done
file=$(mktemp) && echo x >$file && grep -q x $file && rm $file || echo lacks temporary files
echo finished`

func checkFiles(t *testing.T, dir, printed string) {
	t.Helper()
	for _, word := range []string{"secret", "has ", "lacks "} {
		if strings.Contains(printed, word) || !strings.HasSuffix(printed, "finished\n") {
			t.Fatalf("the server printed:\n%s", printed)
		}
	}
	if data, err := os.ReadFile(dir + "/data/state.db"); string(data) != "secret" {
		t.Errorf("the node's file has %q: %v", data, err)
	}
}

func TestForkExec_HidesFiles(t *testing.T) {
	needLandlock(t, landlockRefer)
	for name, tryMounts := range map[string]bool{"with mounts where possible": true, "with Landlock alone": false} {
		t.Run(name, func(t *testing.T) {
			dir, policy := host(t)
			checkFiles(t, dir, runScript(policy, tryMounts, "cd "+dir+fileScript, "TMPDIR="+dir))
		})
	}
}

func TestForkExec_HidesFilesFromAnOrdinaryUser(t *testing.T) {
	needLandlock(t, landlockRefer)
	if os.Geteuid() != 0 {
		t.Skip("TestForkExec_HidesFiles already runs as one")
	}
	dir, policy := host(t)
	must(t, os.Chmod(filepath.Dir(dir), 0o755))
	must(t, exec.Command("chown", "-hR", fmt.Sprint(nobody), dir).Run())
	encoded, err := json.Marshal(policy)
	must(t, err)

	starter := exec.Command("/proc/self/exe", starterArgument, string(encoded),
		"grep -q 'CapEff:.0*$' /proc/self/status || echo has capabilities"+fileScript)
	starter.Dir = dir
	starter.Env = append(os.Environ(), "TMPDIR="+dir)
	starter.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	printed, err := starter.Output()
	must(t, err)
	checkFiles(t, dir, string(printed))
	if canMount(t, starter.SysProcAttr) && strings.Contains(string(printed), "no mount namespace") {
		t.Errorf("the server has got no mounts:\n%s", printed)
	}
}

// canMount reports whether this host gives a process a mount namespace.
func canMount(t *testing.T, sys *syscall.SysProcAttr) bool {
	t.Helper()
	probe := exec.Command("unshare", "--map-root-user", "--mount", "mount", "-t", "tmpfs", "probe", "/dev/shm")
	probe.SysProcAttr = sys
	return probe.Run() == nil
}

func TestForkExec_SaysWhereNoFileCanBeCreated(t *testing.T) {
	needLandlock(t, landlockRefer)
	dir, policy := host(t)
	for _, tryMounts := range []bool{true, false} {
		printed := runScript(policy, tryMounts, "cd "+dir+"; echo x >new && rm new && echo created")
		created := strings.Contains(printed, "created")
		if created == strings.Contains(printed, dir+",") || tryMounts && canMount(t, nil) && !created {
			t.Errorf("with mounts %v: %s", tryMounts, printed)
		}
	}
}

func TestForkExec_KeepsTheServerFromOtherProcesses(t *testing.T) {
	needLandlock(t, landlockScopes)
	printed := runScript(Policy{}, false, `
		kill -0 $PPID && echo signals its node
		cat /proc/$PPID/environ >/dev/null && echo reads its node
		sleep 1000 & kill $! && echo signals its worker`)
	if printed != "signals its worker\n" {
		t.Errorf("the server printed:\n%s", printed)
	}
}

func TestForkExec_StartsOnAKernelWithoutLandlock(t *testing.T) {
	_, policy := host(t)
	printed := runScript(policy, false, "echo runs", versionVariable+"=0")
	if !strings.Contains(printed, "can read its node's keys") || !strings.HasSuffix(printed, "runs\n") {
		t.Errorf("got %s", printed)
	}
}

func TestForkExec_ReportsAMissingProgram(t *testing.T) {
	attr := &syscall.ProcAttr{Files: []uintptr{0, 1, 2, ^uintptr(0)}, Sys: &syscall.SysProcAttr{}}
	_, _, err := Policy{}.ForkExec("/missing", []string{"missing"}, attr)
	if err == nil || !strings.Contains(err.Error(), "no such file") {
		t.Errorf("got %v", err)
	}
}

func TestMayBeConfined(t *testing.T) {
	self, err := os.Executable()
	must(t, err)
	address := fmt.Sprintf("@confine-test/%d", os.Getpid())
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: address})
	must(t, err)
	defer listener.Close()

	script := strings.Join([]string{self, dialerArgument, address}, " ")
	for want, dial := range map[bool]func(){
		true:  func() { runScript(Policy{}, true, script+"; true") },
		false: func() { _ = exec.Command("sh", "-c", script).Run() },
	} {
		dialed := make(chan struct{})
		go func() {
			dial()
			close(dialed)
		}()
		conn, err := listener.AcceptUnix()
		must(t, err)
		raw, err := conn.SyscallConn()
		must(t, err)
		must(t, raw.Control(func(fd uintptr) {
			peer, err := syscall.GetsockoptUcred(int(fd), syscall.SOL_SOCKET, syscall.SO_PEERCRED)
			if err != nil || MayBeConfined(int(fd), int(peer.Pid)) != want {
				t.Errorf("a peer with confinement %v counts as the opposite: %v", want, err)
			}
		}))
		must(t, conn.Close())
		<-dialed
	}
}
