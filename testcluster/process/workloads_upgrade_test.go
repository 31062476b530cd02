// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/hastate/hastate/internal/base/proc"
)

var (
	statefulEnv = flag.String("stateful-env", "",
		"Python environment with Gradio and the MCP SDK, for TestWorkloadsUpgrade; empty: it is skipped")
	nextPackage = flag.String(
		"next-package",
		"",
		"the .deb of this checkout as version 99.0.0, for TestWorkloadsUpgrade",
	)
)

const statefulFleet = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
models:
  demo: {command: "PYTHON /opt/workloads/gradio_app.py {port}", paths: ["/**"]}
  tools: {command: "PYTHON /opt/workloads/mcp_server.py {port}", paths: [/mcp]}
`

// TestWorkloadsUpgrade upgrades hastate with hactl apply, while Gradio's client, Chromium and the MCP
// SDK each have a session and an open stream through an application gate. None may notice.
func TestWorkloadsUpgrade(t *testing.T) {
	if *statefulEnv == "" {
		t.Skip("it needs Gradio, the MCP SDK and Chromium: use make test-workloads")
	}
	python := filepath.Join(*statefulEnv, "bin/python")
	s := newStatefulSite(t, python)
	clients := startSessions(t, s, python)
	const primaries = `hactl status | grep -oE 'primary 10[^ ,]+'`
	before := s.on(operatorHost, primaries)
	clients.awaitRounds(t)

	s.converge(" --package /srv/next.deb", "and reload")
	for _, host := range s.hosts {
		s.expect(host, "hanode version", 0, "99.0.0")
	}
	clients.awaitRounds(t)
	if after := s.on(operatorHost, primaries); after != before {
		t.Errorf("the primaries were\n%s\nand are\n%s", before, after)
	}

	send(t, clients.Process, syscall.SIGTERM)
	if code := ended(t, clients.Process); code != 0 {
		t.Fatalf("the clients exited with %d:\n%s", code, clients.Tail())
	}
	t.Logf("no session or stream was lost; rounds: %v", clients.rounds(t))
}

// newStatefulSite starts statefulFleet, and an application gate on the operator's machine.
func newStatefulSite(t *testing.T, python string) *site {
	sources, err := filepath.Abs("../workloads")
	if err != nil {
		t.Fatal(err)
	}

	// An environment cannot move, and it or its Python may be in a home directory.
	binds := []string{sources + ":/opt/workloads", *nextPackage + ":/srv/next.deb"}
	sandbox := "[Service]\nProtectHome=tmpfs\n"
	for _, dir := range []string{*statefulEnv, prefixOf(t, python)} {
		binds = append(binds, dir+":"+dir)
		sandbox += "BindReadOnlyPaths=" + dir + "\n"
	}
	s := newSite(t, *packageFile, []int{1, 2, witnessHost}, binds...)
	for _, host := range s.hosts {
		const serverDropIns = "/etc/systemd/system/hanode@.service.d"
		s.on(host, "mkdir -p "+serverDropIns+"; echo '"+sandbox+"' >"+serverDropIns+"/override.conf")
	}

	s.on(
		operatorHost,
		"mkdir prod; cat >prod/fleet.yaml <<'EOF'\n"+strings.ReplaceAll(statefulFleet, "PYTHON", python)+"EOF",
	)
	s.converge("")
	s.on(operatorHost, "sudo systemd-run --quiet --uid op hanode gate /home/op/prod/app-gate")
	s.await(operatorHost, "curl -si http://127.0.0.1:7080/m/tools/mcp", " 401 ")
	return s
}

// sessionClients is a running sessions.py.
type sessionClients struct {
	*proc.Process
	output string
}

func startSessions(t *testing.T, s *site, python string) sessionClients {
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		t.Fatal(err)
	}
	output := filepath.Join(t.TempDir(), "rounds")
	if err := os.WriteFile(output, nil, 0o600); err != nil {
		t.Fatal(err)
	}

	// The clients use this machine's files, and the operator's network.
	return sessionClients{output: output, Process: start(t, proc.Spec{
		Name: "sessions.py",
		Path: "nsenter",
		Args: []string{
			"--net",
			"--target",
			strconv.Itoa(s.pid(operatorHost)),
			"sh",
			"-c",
			`exec "$@" >"$0"`,
			output,
			python,
			"-B",
			"../workloads/sessions.py",
			"http://127.0.0.1:7080",
			s.on(operatorHost, "cat prod/client-key"),
			chromium,
		},
	})}
}

var countedRound = regexp.MustCompile(`(\w+) counted (\d+)\n`)

// rounds returns how many each client has finished.
func (c sessionClients) rounds(t *testing.T) map[string]int {
	rounds := map[string]int{}
	for _, match := range countedRound.FindAllStringSubmatch(contentOf(t, c.output), -1) {
		rounds[match[1]], _ = strconv.Atoi(match[2])
	}
	return rounds
}

// awaitRounds waits until each client has finished a round that began after the call.
func (c sessionClients) awaitRounds(t *testing.T) {
	t.Helper()
	before := c.rounds(t)
	eventuallyWithin(t, siteTimeout, "more rounds of each client", func() error {
		if !c.Running() {
			t.Fatalf("the clients have exited:\n%s", c.Tail())
		}
		now := c.rounds(t)
		for _, client := range []string{"gradio_client", "chromium", "mcp"} {
			if now[client] < before[client]+2 {
				return fmt.Errorf("the rounds were %v, and are %v", before, now)
			}
		}
		return nil
	})
}
