// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// The operator's machine is also the application's host, and runs the packaged gate.
const (
	teamFleet = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
keys:
  default: [client-key]
models:
  chat: {preset: vllm, command: /opt/vllm serve /srv}
`
	notesModel = `  notes:
    preset: stateful
    command: /opt/notes
    paths: [POST:/notes/*]
backup_to: none
`
	serverProcesses = "pgrep -f '^/opt/(fakeengine|notes)'"
	gateProcess     = "systemctl show -p MainPID hanode-gate"
)

func newTeamSite(t *testing.T, deb, file string) *site {
	notes := filepath.Join(filepath.Dir(enginePath), "notes")
	build := exec.CommandContext(t.Context(), "go", "build", "-o", notes, "github.com/hastate/hastate/examples/notes")
	if output, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	s := newSite(t, deb, []int{1, 2, witnessHost}, enginePath+":/opt/fakeengine", notes+":/opt/notes")
	for _, host := range s.hosts {
		s.on(host, "cat >/opt/vllm <<'EOF'\n"+pacedServer+"EOF\nchmod 755 /opt/vllm")
	}
	s.on(operatorHost, "mkdir prod; cat >prod/fleet.yaml <<'EOF'\n"+file+"EOF")
	return s
}

// appGatePost sends requests to the application's gate, without retries.
func (s *site) appGatePost() sitePost {
	pid := s.pid(operatorHost)
	client := &http.Client{Timeout: patience, Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(_ context.Context, _, address string) (net.Conn, error) {
			return inNetworkOf(pid, net.Dial, address)
		},
	}}
	return func(key, path, body string) (string, error) {
		url := "http://127.0.0.1:7080" + path
		req, _ := http.NewRequestWithContext(s.t.Context(), http.MethodPost, url, strings.NewReader(body))
		req.Header = http.Header{"Authorization": {"Bearer " + key}, "Content-Type": {"application/json"}}
		resp, err := client.Do(req)
		if err != nil {
			return "", err
		}
		defer resp.Body.Close()
		data, err := io.ReadAll(resp.Body)
		if err != nil || resp.StatusCode != http.StatusOK {
			return "", fmt.Errorf("%s, %w: %s", resp.Status, err, data)
		}
		return string(data), nil
	}
}

// appGateLoad starts the application's gate, and a client of the model chat.
func (s *site) appGateLoad() *fleetLoad {
	s.on(operatorHost, "sudo systemctl enable --now hanode-gate")
	s.await(operatorHost, "hactl status -o json", `"certificate_id"`)
	load := s.newFleetLoad()
	load.post = s.appGatePost()
	load.chat("chat")
	return load
}

// addNotes starts a client of the stateful server.
func (l *fleetLoad) addNotes() {
	l.start("notes", func(key string, n int64) error {
		// The rate keeps the load from filling the cluster.
		select {
		case <-time.After(100 * time.Millisecond):
		case <-l.ctx.Done():
		}
		text, err := l.post(key, fmt.Sprintf("/notes/user%d?text=note%d", n/100, n), "")
		if err == nil && strings.Count(text, fmt.Sprintf(`"note%d"`, n)) != 1 {
			err = fmt.Errorf("note %d is not there once: %s", n, text)
		}
		return err
	})
}

// processes returns the IDs of the model servers and of the application's gate.
func (s *site) processes() string {
	return s.on(1, serverProcesses) + " " + s.on(2, serverProcesses) + " " + s.on(operatorHost, gateProcess)
}

// as returns a script that an operator runs in their own clone, with their own contexts.
func as(name, script string) string {
	const enter = "mkdir -p %s/prod && cd %[1]s && export HACTL_OPERATOR=%[1]s HACTL_CONFIG=$PWD/contexts.yaml && "
	return fmt.Sprintf(enter, name) + script
}

// TestProduction_TeamTakesTurns begins with a fleet that the last release has installed. Two operators
// take turns and lose their directories, and a third locks them out.
func TestProduction_TeamTakesTurns(t *testing.T) {
	if *previousPackage == "" {
		t.Skip("it needs a package: use make test-team")
	}
	const op = operatorHost
	const pull, push = "cp ../fleet.yaml prod/ && ", " && cp prod/fleet.yaml .."
	s := newTeamSite(t, *previousPackage, teamFleet)
	s.on(op, applyNow+" && sudo install -D -o hanode -m 600 -t /etc/hanode-gate prod/app-gate/*")
	load := s.appGateLoad()
	load.proceed()
	// Only hactl is upgraded here, so that the application keeps its gate and its bundle.
	s.on(op, "dpkg --fsys-tarfile /srv/hastate.deb | tar -x -C / ./usr/bin/hactl")
	before := s.processes()
	step := func(name, script string) {
		t.Helper()
		began := time.Now()
		output := s.on(op, as(name, script))
		t.Logf("%s: %s, after %v:\n%s", name, script, time.Since(began).Round(time.Second), output)
		load.proceed()
	}
	addKey := func(name string) string {
		return fmt.Sprintf(`sed -i 's/^keys:/&\n  %s: [client-key-%[1]s]/' prod/fleet.yaml && `, name)
	}

	s.on(op, "mkdir ann && mv prod ann/")
	step("ann", applyNow+withPackage+push)
	step("bob", pull+"hactl login --dir prod && "+addKey("web")+applyNow+push)
	s.expect(op, as("ann", applyNow), 1, "would undo what bob has applied")
	step("ann", pull+"hactl login --dir prod && "+addKey("batch")+applyNow+push)
	step("bob", pull+applyDry+" && hactl logs chat >/dev/null")
	step("bob", "cmp prod/client-key-batch ../ann/prod/client-key-batch")
	for _, host := range s.hosts {
		s.expect(host, "hactl status", 0, "2 of 2 serving")
	}

	// The copies stand for what the two may have kept.
	s.on(op, "cp -r ann ann-kept && cp -r bob bob-kept && rm -r ann bob")
	step("carol", pull+"hactl login --dir prod && hactl status && "+applyDry)
	step("carol", "hactl lockout --dir prod --yes && "+applyDry)
	s.expect(op, as("carol", "hactl audit | grep -w apply | grep -owE 'ann|bob|carol' | sort -u"), 0, "ann\nbob\ncarol")
	for _, kept := range []string{"ann-kept", "bob-kept"} {
		s.on(op, "hactl cert issue forged --role admin --dir "+kept+"/prod")
		for _, cert := range []string{"admin", "forged", "10.0.0.1/10.0.0.1"} {
			s.expect(
				op,
				fmt.Sprintf("cd %s/prod; ! hactl status --endpoints 10.0.0.1:7001,10.0.0.2:7001,10.0.0.3:7001 "+
					"--tls-ca ca.pem --tls-cert %s.pem --tls-key %[2]s.key", kept, cert),
				0,
				"refuses the certificate",
			)
		}
	}

	// The old CA can end once the application has the new bundle.
	s.expect(op, as("carol", "hactl lockout --dir prod --finish --yes"), 1, "10.0.0.9 would be cut off")
	step("carol", "echo 'app_gates: [10.0.0.9]' >>prod/fleet.yaml && "+applyNow)
	s.on(op, "sudo systemctl is-active hanode-gate")
	if after := s.processes(); after != before {
		t.Errorf("the servers and the gate were %q, and are %q", before, after)
	}
}

// TestProduction_TeamRenews renews each kind of certificate three times, and then the CA.
func TestProduction_TeamRenews(t *testing.T) {
	const op = operatorHost
	// A renewal is due after half of it, and the other half must last for an apply on a busy machine.
	const lifetime = "certificate_lifetime: 6m\n"
	s := newTeamSite(t, *packageFile, teamFleet+notesModel+"app_gates: [10.0.0.9]\n")
	s.patience = siteTimeout
	s.on(op, applyNow)
	load := s.appGateLoad()
	load.addNotes()
	load.proceed()
	before := s.processes()
	certificates := func() []string {
		return strings.Fields(s.on(1, "cd /etc/hanode; cat 10.0.0.1.pem | cksum; cat chat-1/10*.pem | cksum; "+
			"cat notes-1/notes.pem | cksum") + " " + s.on(op, "sudo cat /etc/hanode-gate/gate.pem | cksum"))
	}
	renew := func() {
		t.Helper()
		old := certificates()
		t.Log(s.on(op, applyNow))
		for i, sum := range certificates() {
			if i%2 == 0 && sum == old[i] {
				t.Errorf("certificate %d was not renewed", i/2)
			}
		}
		load.proceed()
	}

	s.on(op, "cat >>prod/fleet.yaml <<'EOF'\n"+lifetime+"EOF")
	renew()
	for range 3 {
		s.await(op, "sleep 2; "+applyDry, "app-gate: renewed")
		renew()
	}

	// A lockout and its end replace them all too, and the CA.
	s.edit("/^certificate_lifetime/d")
	renew()
	t.Log(s.on(op, "hactl lockout --dir prod --yes"))
	s.await(op, "hactl lockout --dir prod --finish --yes", "locked out")
	s.expect(op, applyDry, 0)
	load.proceed()
	load.stop()
	if after := s.processes(); after != before {
		t.Errorf("the servers and the gate were %q, and are %q", before, after)
	}
}

// TestProduction_TeamExpires lets a stateful server's certificate expire, and then the application gate's.
func TestProduction_TeamExpires(t *testing.T) {
	const op = operatorHost
	s := newTeamSite(t, *packageFile, teamFleet+notesModel+"app_gates: [10.0.0.9]\n")
	s.patience = 3 * time.Minute
	s.on(op, applyNow+" && sudo systemctl enable --now hanode-gate")

	// A server connects to the nodes only when it has a request.
	const note = `curl -s -H "Authorization: Bearer $(cat prod/client-key)" -d text=x 127.0.0.1:7080/notes/ann`
	expire := func(name, flags, install string) {
		t.Helper()
		which := `the certificate "` + name + `"`
		s.on(
			op,
			"mkdir -p short && cp prod/ca.* short/ && hactl cert issue "+name+" --valid-for 60s --dir short "+flags,
		)
		s.on(op, install)
		s.await(op, note+"; hactl status | grep '^warning: "+which+"'", "expires on")
		s.await(op, note+" >/dev/null; hactl status | grep '^problem: "+which+"'", "so the nodes reject it")
		s.expect(op, note, 0, name, "expired on")
		t.Log(s.on(op, note+"; hactl status"))
	}
	expire(
		"notes",
		"--role app --group notes",
		"for host in 10.0.0.1 10.0.0.2; do for file in notes.key notes.pem; do "+
			"ssh $host sudo tee /etc/hanode/notes-1/$file <short/$file >/dev/null; done; done; hactl restart notes --yes",
	)
	expire("shop", "--role gate", "for end in key pem; do sudo cp short/shop.$end /etc/hanode-gate/gate.$end; done")
}
