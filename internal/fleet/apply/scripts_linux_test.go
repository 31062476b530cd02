// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"bytes"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/fleet/provision"
)

// fakePrograms stand in for the programs of a host. $ROOT is the directory that stands in for /.
var fakePrograms = map[string]string{
	// As sshd does, it gives its last argument to the login shell.
	"ssh": `for command do :; done
exec "${LOGIN_SHELL:-sh}" -c "$command"`,
	// A minimal host has none.
	"tar": `exit 127`,
	"id":  `echo "${FAKE_UID:-0}"`,
	// It wants $FAKE_PASSWORD if that is set. Once it has got it, it only asks again with -k.
	"sudo": `while :; do
  case $1 in
  -n) batch=yes ;;
  -k) rm -f "$ROOT/cached" ;;
  -S) ;;
  -p) shift ;;
  *) break ;;
  esac
  shift
done
if [ -n "$FAKE_PASSWORD" ] && [ ! -e "$ROOT/cached" ]; then
  [ -z "$batch" ] || { echo "a password is required" >&2; exit 1; }
  IFS= read -r given
  [ "$given" = "$FAKE_PASSWORD" ] || exit 1
  : >"$ROOT/cached"
fi
exec "$@"`,
	"hanode": `[ "$1" != version ] || { echo "hanode v1"; exit; }
echo "hanode $*" >>"$ROOT/calls"
cp -pr "$ROOT/run/hastate-apply" "$ROOT/staged" 2>/dev/null
echo "hanode is working"
! grep -s refused "$ROOT/usr/bin/hanode" || exit 1
exit "${HANODE_EXIT:-0}"`,
	"systemctl": `case $* in
*is-active*) [ -n "$ACTIVE" ] ;;
list-units*) for unit in $ACTIVE; do echo "$unit loaded active running"; done ;;
*) echo "systemctl $*" >>"$ROOT/calls" ;;
esac`,
	"dpkg": `[ "$1" != --remove ] || exec rm "$ROOT/usr/bin/hanode"
echo "dpkg $(cat "$3")" >>"$ROOT/calls"
cp "$3" "$ROOT/usr/bin/hanode"
! grep corrupt "$3"`,
}

const (
	ourKeepalived  = "# Written by `hactl init`.\n"
	keepalivedPath = "etc/keepalived/keepalived.conf"
)

// fakeHost runs the scripts on this machine, with their paths moved into a temporary directory.
type fakeHost struct {
	shell
	t    *testing.T
	root string
}

func newFakeHost(t *testing.T, files map[string]string) *fakeHost {
	t.Helper()
	h := &fakeHost{t: t, root: t.TempDir(), address: "host.invalid"}
	for _, dir := range []string{"run", "var/cache", "usr/bin"} {
		must(t, os.MkdirAll(h.path(dir), 0o700))
	}
	for name, script := range fakePrograms {
		h.write("bin/"+name, "#!/bin/sh\n"+script+"\n")
	}
	for name, text := range files {
		h.write(name, text)
	}
	t.Setenv("ROOT", h.root)
	t.Setenv("PATH", h.path("bin")+":"+os.Getenv("PATH"))
	return h
}

func (h *fakeHost) path(name string) string { return filepath.Join(h.root, name) }

func (h *fakeHost) write(name, text string) {
	must(h.t, os.MkdirAll(filepath.Dir(h.path(name)), 0o700))
	must(h.t, os.WriteFile(h.path(name), []byte(text), 0o700))
}

// expect checks the content of the file that matches a pattern. With "", there must be none.
func (h *fakeHost) expect(pattern, want string) {
	h.t.Helper()
	matches, _ := filepath.Glob(h.path(pattern))
	if len(matches) == 0 && want == "" {
		return
	}
	if len(matches) != 1 || want == "" {
		h.t.Fatalf("%s matches %q, want the content %q", pattern, matches, want)
	}
	data, err := os.ReadFile(matches[0])
	must(h.t, err)
	if got := strings.ReplaceAll(string(data), h.root, ""); got != want {
		h.t.Errorf("%s has %q, want %q", pattern, got, want)
	}
}

var systemPath = regexp.MustCompile(`([^\w])(/(?:etc|run|usr|var)/)`)

// runScript returns the script's standard output.
func (h *fakeHost) runScript(script string, stdin []byte, args ...string) (string, error) {
	script = systemPath.ReplaceAllString(script, "${1}"+h.root+"${2}")
	var output bytes.Buffer
	program := append([]string{"sh", "-c", script, "sh"}, args...)
	err := h.run(h.t.Context(), program, stdin, &output, func(line string) { h.t.Log(line) })
	return output.String(), err
}

func TestRun_ArgumentsAndInputArriveIntact(t *testing.T) {
	arguments := []string{
		asRootScript, inspectScript, installScript, packageScript, reloadScript, removeScript,
		"", "it's", "!! !$", `\ \\ \' \n \c \0041`, "a\n\n1\n", "$(exit 1) `exit 1` %s * ~ {a,b} #", "é", `\`,
	}
	const input = "first line\n\x00\xff no newline"
	want := strings.Join(arguments, "\x00") + "\x00" + input
	program := append([]string{"sh", "-c", `printf '%s\0' "$@"; cat`, "sh"}, arguments...)

	for _, loginShell := range []string{"sh", "bash", "zsh", "fish", "csh", "tcsh"} {
		t.Run(loginShell, func(t *testing.T) {
			if _, err := exec.LookPath(loginShell); err != nil {
				t.Skip("it is not installed")
			}
			for _, login := range []struct{ name, uid, required, given string }{
				{name: "root", uid: "0"},
				{name: "sudo", uid: "1000"},
				{name: "sudo that no longer needs the password", uid: "1000", given: "secret"},
				{name: "sudo with a password", uid: "1000", required: ` it's \ $ecret! `, given: ` it's \ $ecret! `},
			} {
				h := newFakeHost(t, nil)
				h.password = login.given
				t.Setenv("HOME", h.root)
				t.Setenv("LOGIN_SHELL", loginShell)
				t.Setenv("FAKE_UID", login.uid)
				t.Setenv("FAKE_PASSWORD", login.required)
				var output bytes.Buffer
				err := h.run(t.Context(), program, []byte(input), &output, func(string) {})
				if err != nil || output.String() != want {
					t.Errorf("%s: %v, and the program got %q", login.name, err, output.String())
				}
			}
		})
	}
}

func TestRun_ExitCodes(t *testing.T) {
	for _, test := range []struct {
		name, password, message string
		withoutSudo             bool
		code                    int
	}{
		{name: "the program's own", password: "right", code: 3, message: "exit code 3"},
		{name: "no password", code: exitNeedsPassword, message: "a password is required"},
		{name: "a wrong password", password: "wrong", code: exitNeedsPassword, message: "exit code 77"},
		{name: "sudo is not installed", withoutSudo: true, code: 1, message: "exit code 1"},
	} {
		t.Run(test.name, func(t *testing.T) {
			h := newFakeHost(t, nil)
			h.password = test.password
			t.Setenv("FAKE_UID", "1000")
			t.Setenv("FAKE_PASSWORD", "right")
			if test.withoutSudo {
				h.write("bin/sudo", "#!/bin/sh\nexit 127\n")
			}
			_, err := h.runScript("exit 3", []byte("right\n"))
			if exitCode(err) != test.code || err.Error() != test.message {
				t.Errorf("got code %d and %v", exitCode(err), err)
			}
		})
	}
}

func TestScripts_ShareTheirPathsWithGo(t *testing.T) {
	for _, line := range []string{"STAGING_DIR=" + stagingDir, "HOST_LOCK=" + hostLock} {
		if !slices.Contains(strings.Split(inspectScript, "\n"), line) {
			t.Errorf("common.sh lacks %s", line)
		}
	}
}

func TestInspectScript(t *testing.T) {
	fake := newFakeHost(t, nil)
	inspect := func() *host {
		t.Helper()
		output, err := fake.runScript(inspectScript, nil)
		must(t, err)
		h := &host{}
		h.facts, h.installed, err = parseInspection(output)
		must(t, err)
		return h
	}
	if h := inspect(); h.version() != "v1" || h.running() || h.busy() || h.hasClusterData() || h.installed != nil {
		t.Errorf("an empty host has %q and %q", h.facts, h.installed)
	}

	t.Setenv("ACTIVE", "hanode.service hanode@m-1.service")
	fake.write("etc/hanode/ca.pem", "ca")
	fake.write(keepalivedPath, "written by hand")
	fake.write("var/lib/hanode/node.json", `{"node_id": "gpu1", "cluster_id": "c"}`)
	fake.write("var/cache/hastate-package", "sum hanode v1\n")
	fake.write("run/hanode-rollback.json", "")
	want := map[string]string{
		"version": "hanode v1",
		"package": "sum hanode v1",
		"active":  "hanode.service hanode@m-1.service",
		"busy":    "yes",
		"member":  "yes",
		"node":    "gpu1",
	}
	h := inspect()
	for _, name := range []string{"machine", "architecture", "clock", "free:/usr"} {
		if h.facts[name] == "" {
			t.Errorf("the fact %s is missing", name)
		}
	}
	maps.DeleteFunc(h.facts, func(name, _ string) bool { return want[name] == "" })
	if !maps.Equal(h.facts, want) || h.installed["ca.pem"] != "ca" || h.installed[provision.KeepalivedFile] != "" {
		t.Errorf("an installed host has %q and %q", h.facts, h.installed)
	}

	fake.write(keepalivedPath, ourKeepalived)
	if h := inspect(); h.installed[provision.KeepalivedFile] != ourKeepalived {
		t.Errorf("a host with a virtual address has %q", h.installed)
	}
}

func TestInstallScript(t *testing.T) {
	const install = "hanode install --force=true /run/hastate-apply\n"
	const stopKeepalived = "systemctl -q disable --now keepalived\n"
	for _, test := range []struct {
		name, keepalived, hanodeExit, calls string
		wantsAddress, removed               bool
	}{
		{name: "the address stays", keepalived: ourKeepalived, wantsAddress: true, calls: install},
		{name: "the address goes", keepalived: ourKeepalived, calls: install + stopKeepalived, removed: true},
		{name: "keepalived was set up by hand", keepalived: "other", calls: install},
		{name: "the install fails", keepalived: ourKeepalived, hanodeExit: "4", calls: install},
	} {
		t.Run(test.name, func(t *testing.T) {
			h := newFakeHost(t, map[string]string{keepalivedPath: test.keepalived, "run/hastate-apply/stale": "old"})
			t.Setenv("HANODE_EXIT", test.hanodeExit)
			files := provision.Files{"m-1/node.env": "A=1"}
			if test.wantsAddress {
				files[provision.KeepalivedFile] = ourKeepalived
			}
			_, err := h.runScript(installScript, archive(files),
				"--force=true")
			if (err != nil) != (test.hanodeExit != "") {
				t.Errorf("got %v", err)
			}
			h.expect("calls", test.calls)
			h.expect("staged/m-1/node.env", "A=1")
			h.expect("staged/stale", "")
			h.expect("run/hastate-apply", "")
			if info, err := os.Stat(h.path("staged")); err != nil || info.Mode().Perm() != 0o700 {
				t.Errorf("other users can read the staged files: %v, %v", info, err)
			}
			if test.removed {
				h.expect(keepalivedPath, "")
				h.expect(keepalivedPath+".removed", test.keepalived)
			} else {
				h.expect(keepalivedPath, test.keepalived)
			}
		})
	}
}

func (h *fakeHost) installPackage(data string) (string, error) {
	return h.runScript(packageScript, []byte(data), ".deb", newPackage("", []byte(data)).checksum)
}

func TestPackageScript(t *testing.T) {
	const reload = "hanode install --upgrade\n"
	for _, test := range []struct{ name, data, active, calls, result string }{
		{"a stopped host", "new", "", "dpkg new\n", "new"},
		{"a running host", "new", "hanode", "dpkg new\n" + reload, "new"},
		{"dpkg fails", "corrupt", "hanode", "dpkg corrupt\ndpkg old\n" + reload, "old"},
		{"the reload fails", "refused", "hanode", "dpkg refused\n" + reload + "dpkg old\n" + reload, "old"},
	} {
		t.Run(test.name, func(t *testing.T) {
			h := newFakeHost(t, nil)
			_, err := h.installPackage("old")
			must(t, err)
			t.Setenv("ACTIVE", test.active)
			output, err := h.installPackage(test.data)
			fails := test.result == "old"
			if (err != nil) != fails || strings.Contains(output, "hanode: "+test.data) != fails {
				t.Errorf("got %v and %q", err, output)
			}
			h.expect("calls", "dpkg old\n"+test.calls)
			h.expect("usr/bin/hanode", test.result)
			h.expect("var/cache/hastate-package", newPackage("", []byte(test.result)).checksum+" hanode v1\n")
			h.expect("run/hastate-apply", "")
		})
	}
}

func TestPackageScript_WithoutAnEarlierPackage(t *testing.T) {
	h := newFakeHost(t, nil)
	if _, err := h.runScript(packageScript, []byte("ne"), ".deb", newPackage("", []byte("new")).checksum); err == nil {
		t.Error("a truncated file was accepted")
	}
	h.expect("calls", "")

	_, err := h.installPackage("new")
	must(t, err)
	_, err = h.runScript(undoPackageScript, nil, ".deb")
	must(t, err)
	h.expect("usr/bin/hanode", "")

	h.write("usr/bin/hanode", "by hand")
	t.Setenv("ACTIVE", "hanode")
	if _, err := h.installPackage("refused"); err == nil {
		t.Error("a refused package was accepted")
	}
	h.expect("usr/bin/hanode", "by hand")
	h.expect("var/cache/hastate-package", "")
}

func TestCheckScript(t *testing.T) {
	h := newFakeHost(t, map[string]string{
		"bin/getent":  "#!/bin/sh\n[ $2 = known ] || exit 2\n",
		"bin/timeout": "#!/bin/sh\n[ $6 != 7002 ] || exit 124\necho Connection refused\nexit 1\n",
	})
	output, err := h.runScript(checkScript,
		[]byte("name known\nname unknown\nport known 7001\nport known 7002\nprogram sh\nprogram /no such/$(program)\n"))
	must(t, err)
	got := slices.Sorted(strings.SplitSeq(strings.TrimSpace(output), "\n"))
	if want := []string{"name unknown", "port known 7002", "program /no such/$(program)"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestReloadScript(t *testing.T) {
	h := newFakeHost(t, nil)
	t.Setenv("HANODE_EXIT", "4")
	if _, err := h.runScript(reloadScript, nil); exitCode(err) != 4 {
		t.Errorf("got %v", err)
	}
	h.expect("calls", "hanode install --upgrade\n")
}

func TestRemoveScript(t *testing.T) {
	const leave = "hanode install --remove --force=false\n"
	const stop = "systemctl -q disable --now hanode\nsystemctl stop hanode@*\nsystemctl -q disable hanode@.service\n"
	h := newFakeHost(t, map[string]string{
		"etc/hanode/ca.pem":                   "ca",
		"var/lib/hanode/state.db":             "own",
		"var/lib/hanode-servers/m-1/state.db": "server",
		keepalivedPath:                        ourKeepalived,
	})

	// A refusal leaves the host as it is.
	t.Setenv("ACTIVE", "hanode")
	t.Setenv("HANODE_EXIT", "4")
	if output, err := h.runScript(removeScript, nil, "--force=false"); exitCode(err) != 1 ||
		output != "hanode: hanode is working\n" {
		t.Errorf("got %v and %q", err, output)
	}
	h.expect("calls", leave)
	h.expect("etc/hanode/ca.pem", "ca")

	t.Setenv("HANODE_EXIT", "0")
	_, err := h.runScript(removeScript, nil, "--force=false")
	must(t, err)
	calls := leave + leave + stop + "systemctl -q disable --now keepalived\n"
	h.expect("calls", calls)
	h.expect("var/lib/hanode.removed-*/state.db", "own")
	h.expect("var/lib/hanode-servers.removed-*/m-1/state.db", "server")
	h.expect("var/backups/hanode/removed-*/ca.pem", "ca")
	for _, pattern := range []string{"etc/hanode/*", "var/lib/hanode/*", "var/lib/hanode-servers/*", keepalivedPath} {
		h.expect(pattern, "")
	}

	// The run after an interrupted one finds nothing left to move.
	t.Setenv("ACTIVE", "")
	if output, err := h.runScript(removeScript, nil, "--force=false"); err != nil || output != "" {
		t.Errorf("got %v and %q", err, output)
	}
	h.expect("calls", calls+stop)
}
