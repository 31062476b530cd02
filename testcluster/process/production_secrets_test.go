// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"strings"
	"testing"
)

// curiousServer is pacedServer, but it keeps listing the planted secrets that it can read.
var curiousServer = strings.Replace(pacedServer, "exec /opt/fakeengine", `while sleep 0.5; do
  grep -rhosaE 'planted[A-Za-z]+|HANODE_SECRET_FILES' /etc/hanode /proc/[0-9]*/environ | sort -u | xargs >$port.new
  echo "$name reads: $(cat $port.new)." >$name.seen
done &
exec /opt/fakeengine`, 1)

const secretFleet = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
vip: 10.0.0.100
keys: {default: [client-key], shop: [plantedClientKeyOfTheShop]}
models:
  own: {preset: vllm, command: /opt/vllm serve /srv --served-model-name own --port 8000, env: {TOKEN: plantedOwn}}
  chat: {preset: vllm, command: /opt/vllm serve /srv, env: {TOKEN: plantedChat}, api_key_file: chat-key}
`

// TestProduction_ApplySecrets upgrades the last release under load, and rolls back.
func TestProduction_ApplySecrets(t *testing.T) {
	if *previousPackage == "" {
		t.Skip("it needs a package: use make test-apply")
	}
	const op = operatorHost
	s := newApplySite(t, *previousPackage, 1, 2, witnessHost)
	for _, host := range []int{1, 2} {
		s.on(host, "cat >/opt/vllm <<'EOF'\n"+curiousServer+"EOF")
	}
	s.on(op, "cd prod; cat >fleet.yaml <<'EOF'\n"+secretFleet+"EOF\n"+
		"echo plantedServerKey >chat-key; echo plantedClientKeyOfTheShop >shop-key")
	s.converge("")
	expectSeen := func(model, want string) {
		t.Helper()
		s.on(1, "rm -f /var/cache/hanode/*.seen")
		s.await(1, "cat /var/cache/hanode/*.seen", fmt.Sprintf("%s reads: %s.", model, want))
	}
	expectSeen("chat", "plantedChat")
	load := s.chatLoad()

	s.on(op, "dpkg --force-confold -i /srv/hastate.deb")
	servers := s.on(1, serverPID)
	s.converge(withPackage)
	s.expect(1, "runuser -u hanode -- grep -rs planted /etc/hanode | wc -l | grep -x 0", 0)
	if after := s.on(1, serverPID); after != servers {
		t.Errorf("the upgrade has replaced the servers %s with %s", servers, after)
	}
	load.proceed()

	// A server that this release starts cannot read its own node's keys either.
	s.on(1, "hanode install --restart hanode@chat-1; hanode install --restart hanode@own-1")
	expectSeen("chat", "plantedChat")
	expectSeen("own", "plantedOwn")
	s.expect(1, "find /etc/hanode -type f -name '*.key' | wc -l | grep -x 0", 0)
	s.awaitWatchdogPing(1, "hanode@chat-1")
	s.expect(op, keyStatus(1, "shop-key"), 0, "status 200")

	s.edit("s/shop: .*/web: [client-key-web]}/")
	s.on(op, "echo plantedNextKey >prod/chat-key")
	s.converge("")
	s.awaitWatchdogPing(1, "hanode@chat-1") // it has been reloaded
	s.expect(op, keyStatus(1, "shop-key"), 0, "status 401")
	s.expect(op, keyStatus(1, "client-key-web"), 0, "status 200")
	expectSeen("chat", "plantedChat")
	load.proceed()

	s.converge(" --package /srv/first.deb")
	s.expect(1, "hanode version; hanode install --restart hanode@chat-1", 0, lastRelease.version)
	s.expect(op, keyStatus(1, "client-key-web"), 0, "status 200")
	load.proceed()
	load.stop()
}

// awaitWatchdogPing waits until a unit has told systemd once more that it is alive, without a restart.
func (s *site) awaitWatchdogPing(host int, unit string) {
	s.t.Helper()
	lastPing := "systemctl show -P WatchdogTimestampMonotonic " + unit
	before := s.on(host, lastPing)
	s.await(host, "echo pinged=$(($("+lastPing+") > "+before+"))", "pinged=1")
	s.expect(host, "systemctl show -p NRestarts "+unit, 0, "NRestarts=0")
}
