// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"strings"
	"testing"
)

// weightsDaemon imitates what a real one needs of its host. It announces itself in /tmp, and has a
// file in /dev/shm that its server opens too.
const weightsDaemon = `#!/bin/bash
exec 7<>/dev/shm/weights-$1
echo "$$ $1 $CUDA_VISIBLE_DEVICES" >/tmp/new && mv /tmp/new /tmp/weights.ready
exec sleep infinity
`

// daemonClient starts only if it sees its daemon as SGLang does, and if its last cache is gone.
const daemonClient = `#!/bin/bash
if [ -n "$HASTATE_WEIGHTS_DAEMON" ]; then
  until [ -e /tmp/weights.ready ]; do sleep 0.1; done
  read -r pid model gpu </tmp/weights.ready
  [ -O /tmp/weights.ready ] && [ "$gpu" = 0 ] && cat /proc/$pid/stat || exit 1
  # SGLang takes a process that it may not signal for a living one.
  kill -0 "$pid" || kill -0 "$pid" 2>&1 | grep 'not permitted' || exit 1
  exec 7<>/dev/shm/weights-$model
fi
[ ! -e /dev/shm/cache ] || exit 2
# Only a file that is mapped for writing counts as shared memory. System call 9 is mmap on x86-64.
perl -e 'open F, "+>", "/dev/shm/cache"; truncate F, 4096; syscall 9, 0, 4096, 3, 1, fileno F, 0; sleep' &
# A server that is asked to stop removes its own.
trap 'rm /dev/shm/cache; kill $(jobs -p); wait; exit 0' TERM
/opt/vllm "$@" &
wait $!
`

const daemonFleet = `hosts: [10.0.0.1, 10.0.0.2]
witness: 10.0.0.3
models:
  chat:
    preset: vllm
    command: /opt/client vllm serve /srv
    gpus: [0]
    env:
      ROUND: "0"
      HASTATE_WEIGHTS_DAEMON: /opt/daemon v1 --port 1
`

func TestProduction_WeightsDaemon(t *testing.T) {
	const unit = "hanode@chat-gpu0"
	s := newApplySite(t, *packageFile, 1, 2, witnessHost)
	for _, host := range s.hosts {
		s.on(host, "cat >/opt/daemon <<'EOF'\n"+weightsDaemon+"EOF\nchmod 755 /opt/daemon")
		s.on(host, "cat >/opt/client <<'EOF'\n"+daemonClient+"EOF\nchmod 755 /opt/client")
	}
	s.on(operatorHost, "cat >prod/fleet.yaml <<'EOF'\n"+daemonFleet+"EOF")
	s.converge("")

	daemon := func() string {
		return strings.TrimSpace(s.on(1, "systemctl show -P MainPID hanode-weights@chat-gpu0"))
	}
	// restartsServer waits until a change has replaced the server, and reports whether the daemon has stayed.
	restartsServer := func(change func()) (keepsDaemon bool) {
		t.Helper()
		server, before := strings.TrimSpace(s.serverProcesses(1)), daemon()
		change()
		s.await(1, "pgrep -f ^/opt/fakeengine | grep -qvx "+server+" && echo replaced", "replaced")
		s.await(operatorHost, "hactl status", "2 of 2 serving")
		return daemon() == before
	}

	if !restartsServer(func() { s.on(1, "kill -KILL "+s.serverProcesses(1)) }) {
		t.Error("a crash of the server has restarted the daemon")
	}
	s.on(1, "test -e /dev/shm/weights-v1")
	restartsServer(func() { s.on(1, "kill -KILL "+daemon()) })
	s.expect(operatorHost, "hactl history chat", 0, "its weights daemon has exited")
	if !restartsServer(func() { s.edit(`s/ROUND: "0"/ROUND: "1"/`); s.converge("") }) {
		t.Error("a change of the server alone has restarted the daemon")
	}

	// The keeper dies with the node, so only its record tells the next node what to remove.
	restartsServer(func() { s.on(1, "systemctl kill --signal KILL "+unit) })
	if restartsServer(func() { s.on(operatorHost, "hactl restart chat") }) {
		t.Error("hactl restart has kept the daemon")
	}
	restartsServer(func() { s.edit("s/daemon v1/daemon v2/"); s.converge("") })
	s.expect(1, "cat /proc/"+strings.TrimSpace(s.serverProcesses(1))+"/root/tmp/weights.ready", 0, " v2 ")

	restartsServer(func() {
		s.on(operatorHost, "hactl host drain 10.0.0.1")
		if daemon() != "0" {
			t.Error("the daemon keeps the GPU of a drained host")
		}
		s.on(operatorHost, "hactl host resume 10.0.0.1")
	})
	restartsServer(func() { s.edit("/HASTATE_WEIGHTS_DAEMON/d"); s.converge("") })
	if daemon() != "0" {
		t.Error("the daemon has outlasted its variable")
	}
}
