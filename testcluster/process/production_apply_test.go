// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

const (
	applyNow, applyDry = "hactl apply --dir prod --yes", "hactl apply --dir prod --dry-run"
	withPackage        = " --package /srv/hastate.deb"
	exitDiffers        = 6
)

// pacedServer takes the arguments of "vllm serve".
const pacedServer = `#!/bin/bash
while [ $# -gt 0 ]; do case $1 in --port) port=$2;; --served-model-name) name=$2;;
  --broken) echo "no such flag"; exit 2;;
  /srv/broken) echo "bad weights"; exit 1;; /srv*) export WEIGHTS=$1; echo "loading $1";; esac; shift; done
exec /opt/fakeengine -dialect vllm -models "$name" -http 127.0.0.1:$port -control 127.0.0.1:$((port + 2000)) -load-time 0s -tokens-per-second 100 -prefill-per-token 0s
`

const appliedFleet = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
vip: 10.0.0.100
keys: {default: [client-key], old: [client-key-old]}
models:
  chat: {preset: vllm, command: /opt/vllm serve /srv, env: {ROUND: "0"}}
`

func newApplySite(t *testing.T, deb string, hosts ...int) *site {
	s := newSite(t, deb, hosts, enginePath+":/opt/fakeengine")
	for _, host := range hosts {
		s.on(host, "cat >/opt/vllm <<'EOF'\n"+pacedServer+"EOF\nchmod 755 /opt/vllm")
	}
	s.on(operatorHost, "mkdir prod; cat >prod/fleet.yaml <<'EOF'\n"+appliedFleet+"EOF")
	return s
}

func (s *site) edit(script string) { s.on(operatorHost, "sed -i '"+script+"' prod/fleet.yaml") }

// converge runs apply, which must print each of want, and leave nothing to do and no problem.
func (s *site) converge(flags string, want ...string) {
	s.t.Helper()
	began := time.Now()
	output := s.on(operatorHost, applyNow+flags)
	s.t.Logf("after %v:\n%s", time.Since(began).Round(time.Second), output)
	if strings.Contains(output, "\nproblem: ") ||
		slices.ContainsFunc(want, func(text string) bool { return !strings.Contains(output, text) }) {
		s.t.Fatalf("want %q, and no problem", want)
	}
	s.expect(operatorHost, applyDry+flags, 0)
}

func (s *site) chatLoad() *fleetLoad {
	s.await(witnessHost, "ip address", "10.0.0.100")
	load := s.newFleetLoad()
	load.chat("chat")
	load.proceed()
	return load
}

func keyStatus(host int, keyFile string) string {
	return fmt.Sprintf(`curl -s -m 5 -o /dev/null -w 'status %%{http_code}' --cacert prod/ca.pem -H "Authorization: `+
		`Bearer $(cat prod/%s)" https://10.0.0.%d:8443/v1/models`,
		keyFile, host)
}

// TestProduction_ApplyChanges begins with hosts that lack the package, and makes each kind of
// change with one command.
func TestProduction_ApplyChanges(t *testing.T) {
	const op = operatorHost
	s := newApplySite(t, "", 1, 2, witnessHost, 4)
	s.expect(op, applyNow, 1, "10.0.0.1 does not have hastate", "--package")
	s.expect(op, applyDry+withPackage+"; [ -e prod/ca.pem ] || exit 9", exitDiffers, "first install")
	s.edit("s,/srv,& --broken,")
	s.expect(op, applyNow+withPackage, 1, "no such flag", "run apply again")
	s.edit("s, --broken,,")
	s.converge(withPackage)
	load := s.chatLoad()
	s.on(op, "cp -r prod older")

	s.edit(`s/, old: .client-key-old.//; s/ROUND: "0"/ROUND: "$(touch \/run\/injected); ` + "`id`" +
		`"/; $a\  code: {preset: vllm, command: /opt/vllm serve /srv}`)
	s.converge("", "refuse the removed keys of old", "code-1: new server", "restarts the servers of 10.0.0.1-chat-1")
	s.expect(op, keyStatus(2, "client-key-old"), 0, "status 401")
	s.on(1, "test ! -e /run/injected; test ! -e /run/hastate-apply; grep -qF '$(touch' /etc/hanode/chat-1/node.env")
	s.expect(op, "hactl apply --dir older --yes", 1, "older than the fleet", "what op@host9 has applied", "code")
	s.expect(op, applyDry, 0)

	s.edit("/^  code:/d; s/10.0.0.2/10.0.0.4/")
	s.converge(withPackage, "10.0.0.2: stop its nodes", "revoke", "code: delete the group")
	s.awaitServers(2, 5)
	s.on(2, "! pgrep hanode && ! pgrep keepalived")

	s.powerOff(1)
	s.await(op, "hactl status", "replace the host in fleet.yaml")
	s.edit("s/10.0.0.1,/10.0.0.2,/")
	s.converge("", "10.0.0.1: its nodes are gone")
	s.awaitServers(2, 5)

	// The host is lost, and comes back empty at the same address.
	s.on(4, "systemctl stop keepalived 'hanode*'; dpkg --purge hastate; rm -r /var/lib/hanode*")
	s.converge(withPackage, "10.0.0.4: its nodes are gone", "10.0.0.4: first install")
	s.awaitServers(2, 5)

	// From here on, only ssh reaches the hosts' nodes, and one host wants a password.
	s.on(op, "sudo ip rule add ipproto 6 dport 7001-7099 prohibit")
	s.on(witnessHost, "echo 'op ALL=(ALL) ALL' >/etc/sudoers.d/op; echo 'op:it is $ecret' | chpasswd")
	s.on(op,
		"hactl cert issue 10.0.0.3 --role node --host 10.0.0.100 --valid-for 24h --dir prod && mv prod/10.0.0.3.* "+
			"prod/10.0.0.3/")
	s.expect(op, applyDry, 1, "a password is required")
	s.expect(op, `printf '%s\n' wrong 'it is $ecret' y | script -qec 'hactl apply --dir prod' /dev/null`,
		0, "sudo password on 10.0.0.3", "10.0.0.3.pem: replaced", "The fleet matches")
	load.proceed()
	load.stop()

	s.on(witnessHost, "echo 'op ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/op")
	s.edit("/^vip:/d")
	s.converge("", "keepalived.conf: removed")
	s.on(witnessHost, "! pgrep keepalived")
	s.expect(op, keyStatus(witnessHost, "client-key"), 0, "status 200")

	// Two models share a spare GPU, whose lock must work across the units' sandboxes.
	s.on(op, "sudo ip rule del ipproto 6 dport 7001-7099 prohibit")
	s.edit(`s/^  chat: {/&hosts: [10.0.0.2], spares: {10.0.0.4: [0]}, /; $a\  code: {preset: vllm, command: ` +
		`/opt/vllm serve /srv, hosts: [10.0.0.2], spares: {10.0.0.4: [0]}}`)
	s.converge("", "chat-spare0", "code-spare0")
	s.await(op, "hactl status", "spare GPU 0 of 10.0.0.4 covers chat")
	// The spare may have replaced the server that was removed, and then stays for a while.
	s.await(op, "hactl status | grep -qE 'spare GPU 0: (starting|serving)' || echo free", "free")
	s.expect(op, "hactl drill chat --fault start-spares --yes", 0, "standing by")
	s.on(2, "systemctl stop hanode@code-1")
	s.await(op, "hactl status", "spare GPU 0: serving")
	s.converge("", "start hanode@code-1")
}

// TestProduction_ApplyInterrupted runs two applies at once, and kills apply at random points.
func TestProduction_ApplyInterrupted(t *testing.T) {
	const op = operatorHost
	s := newApplySite(t, *packageFile, 1, 2, witnessHost)
	s.converge("")
	load := s.chatLoad()
	round := 0
	change := func() {
		round++
		s.beginRound(round)
	}

	change()
	began := time.Now()
	s.expect(
		op,
		applyNow+" >first 2>&1 & until grep -q reloading first; do sleep 0.1; done; "+applyNow+" && wait $!",
		0,
		"waiting for the lock, which op@host9 holds", "planning again",
	)
	whole := time.Since(began)
	kills := 0
	for kills < 10 {
		change()
		after := rand.N(whole)
		// In odd rounds its ssh lives on.
		r := s.try(
			op,
			fmt.Sprintf("timeout --preserve-status %s -s KILL %.2f %s >killed 2>&1 </dev/null; :",
				[]string{"", "--foreground"}[round%2], after.Seconds()+0.01, applyNow),
		)
		if r.code == 0 { // it was faster
			whole = after
			continue
		}
		kills++
		if r.code != 128+9 {
			t.Fatal(r, s.on(op, "cat killed"))
		}
		t.Logf("killed after %v at: %s", after.Round(time.Millisecond), s.on(op, "tail -n 1 killed"))
		s.statusIsTrue(round)
		s.converge("")
		if differing := s.statusIsTrue(round); len(differing) > 0 {
			t.Fatalf("%q still differ", differing)
		}
	}
	load.proceed()
}

// TestProduction_ApplyResumes kills apply in the steps that a plain change does not have.
func TestProduction_ApplyResumes(t *testing.T) {
	s := newApplySite(t, "", 1, 2, witnessHost, 4)
	killAt := func(progress, delay string) {
		s.on(
			operatorHost,
			fmt.Sprintf(": >log; %s >/dev/null 2>log & until grep -q '%s' log; do kill -0 $! || { cat log; exit 1; "+
				"}; sleep 0.02; done; sleep %s; kill -9 $!",
				applyNow+withPackage, progress, delay),
		)
	}
	killAt("first install", "0.7") // the package is on its way
	killAt("starting hanode", "0")
	s.converge(withPackage)
	load := s.chatLoad()
	s.edit("s/10.0.0.2/10.0.0.4/")
	killAt("10.0.0.4: starting hanode@", "0")
	killAt("10.0.0.2: stop its nodes", "1")
	s.converge(withPackage, "revoke")
	s.awaitServers(2, 5)
	s.on(2, "! pgrep hanode && ! pgrep keepalived")
	load.proceed()
}

// beginRound adds a key, which every host gets, and changes a variable, which restarts the servers.
func (s *site) beginRound(round int) {
	s.edit(fmt.Sprintf(`s/ROUND: "[0-9]*"/ROUND: "%d"/; s/^keys: {/&k%[1]d: [client-key-%[1]d], /`, round))
}

func TestProduction_ApplyUnreachable(t *testing.T) {
	const op, round = operatorHost, 1
	s := newApplySite(t, *packageFile, 1, 2, witnessHost)
	s.converge("")
	load := s.chatLoad()

	// With only its ssh down, the other hosts get the change.
	s.on(2, "systemctl stop ssh")
	s.beginRound(round)
	s.expect(op, applyNow, 1, "10.0.0.2 is unreachable")
	if differing := s.statusIsTrue(round); !slices.Equal(differing, []string{"10.0.0.2"}) {
		t.Errorf("status says that %q differ", differing)
	}
	s.on(2, "systemctl start ssh")
	s.converge("")

	// With the host down, the quorum needs them, and they still reload to remove a key.
	s.powerOff(2)
	s.await(op, "hactl status", "2 of 3")
	s.edit("s/, old: .client-key-old.//")
	s.expect(op, applyNow, 1, "the hosts that ssh reaches have the change")
	s.expect(op, "hactl status", 0, "the configuration of host 10.0.0.2 differs")
	s.must(s.run("boot", "2"))
	s.awaitServers(2, 5)
	s.expect(op, keyStatus(2, "client-key-old"), 0, "status 503") // with old files, it leaves the 401 to others
	s.await(op, keyStatus(1, "client-key-old"), "status 401")
	s.converge("")
	for _, host := range s.hosts {
		s.await(op, keyStatus(host, "client-key-old"), "status 401")
	}
	load.proceed()
}

// statusIsTrue returns the hosts that status names. Each other host must have the round's key and
// variable, unless none has, because the change has not begun.
func (s *site) statusIsTrue(round int) []string {
	s.t.Helper()
	var status struct {
		Fleet struct {
			Differing []string `json:"differing_hosts"`
		}
	}
	current := func() (hosts []int) {
		for _, host := range s.hosts {
			check := fmt.Sprintf("grep -q '^k%d:' /etc/hanode/client-keys; for pid in $(pgrep -f ^/opt/fakeengine); "+
				"do grep -qz '^ROUND=%[1]d$' /proc/$pid/environ; done",
				round)
			if s.try(host, check).code == 0 {
				hosts = append(hosts, host)
			}
		}
		return hosts
	}
	before := current()
	if err := json.Unmarshal([]byte(s.on(operatorHost, "hactl status -o json 2>/dev/null")), &status); err != nil {
		s.t.Fatal(err)
	}
	after := current() // a host's install continues by itself
	s.t.Logf("current: %v, then %v; status names %q", before, after, status.Fleet.Differing)
	for _, host := range s.hosts {
		named := slices.Contains(status.Fleet.Differing, fmt.Sprint("10.0.0.", host))
		if !named && !slices.Contains(after, host) && len(before)+len(status.Fleet.Differing) > 0 {
			s.t.Errorf("status does not name host %d", host)
		}
	}
	return status.Fleet.Differing
}

// TestProduction_ApplyUpgrade takes over a fleet that the last release has set up by hand, and then
// loses its directory.
func TestProduction_ApplyUpgrade(t *testing.T) {
	if *previousPackage == "" {
		t.Skip("it needs a package: use make test-apply")
	}
	s := newApplySite(t, *previousPackage, 1, 2, witnessHost)
	s.applyFile(3)
	s.awaitServers(2, 5)
	load := s.chatLoad()
	const serverAndNode = "pgrep -f ^/opt/fakeengine; systemctl show -p MainPID hanode"
	before := s.on(1, serverAndNode)
	s.on(operatorHost, "dpkg --force-confold -i /srv/hastate.deb")
	s.converge(withPackage, "install hastate.deb over "+lastRelease.version)
	if after := s.on(1, serverAndNode); after != before {
		t.Errorf("the upgrade replaced %s with %s", before, after)
	}
	s.on(operatorHost, "[ $(hactl status -o json | grep -cE '\"10.0.0..\": \"[0-9a-f]{12}\"') = 3 ]")
	load.proceed()
	load.stop()

	// The directory is lost. First an older copy is left, and then none.
	const op = operatorHost
	s.on(op, "cp -r prod copy; echo 'access_log: true' >>prod/fleet.yaml")
	s.converge("")
	s.on(op, "rm -r prod; mv copy prod")
	s.expect(op, applyNow, 1, "access_log", "--overwrite")
	s.converge(" --overwrite")
	s.on(op, "hactl session put kept value; mv prod lost; mkdir prod; cp lost/fleet.yaml prod")
	s.expect(op, applyDry, 0)
	s.expect(op, "hactl session get kept", 0, "5 bytes")
	s.expect(op, keyStatus(100, "client-key"), 0, "status 200")
}
