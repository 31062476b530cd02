// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"strings"
	"testing"
)

// venvServer is a server in a virtual environment that needs a sibling program, a cache and a
// working directory. $FAULT makes it fail, or wait until /srv/go exists.
const venvServer = `#!/bin/sh
set -e
sibling
touch "$HF_HOME/download" ./log
if [ -n "${SLOW:-}" ]; then echo "loading weights"; until [ -e /srv/go ]; do sleep 0.1; done; fi
if [ -n "${FAULT:-}" ]; then echo "ValueError: $FAULT"; exit 3; fi
exec /opt/fakeengine -dialect vllm
`

// TestProduction_Install takes hosts from their first installation to the purge, through changes
// that fail.
func TestProduction_Install(t *testing.T) {
	t.Parallel()
	s := newSite(t, *packageFile, []int{1, 2, witnessHost}, enginePath+":/opt/fakeengine")
	s.on(2, "usermod --uid 900 hanode")
	for _, host := range []int{1, 2} {
		s.on(host,
			"mkdir -p /opt/env/bin; cd /opt/env; touch pyvenv.cfg /srv/model; ln -s /bin/true bin/sibling; "+
				"cat >bin/vllm <<'EOF'\n"+
				venvServer+"EOF\nchmod 755 bin/vllm")
	}
	s.on(
		operatorHost,
		`hactl init --hosts 10.0.0.1,10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.100 --dir prod --backup-to /mnt/backups/prod \
		--preset vllm -- /opt/env/bin/vllm --model /srv/model --host 127.0.0.1
		echo HF_HOME=/srv/cache/hf | tee prod/10.0.0.{1,2}/default-1/node.env`,
	)
	for _, step := range []func(*site){
		refusedInstalls, firstInstalls, failedChanges, interruptedChanges, sharedBackups, hungNode, rebootAndPurge,
	} {
		step(s)
	}
}

// change installs host 1 again, with these lines in node.env. The copy is already there.
func change(lines ...string) string {
	return fmt.Sprintf(
		"cd /home/op; printf '%%s\\n' HF_HOME=/srv/cache/hf %s >10.0.0.1/default-1/node.env; "+
			"hanode install --force 10.0.0.1",
		strings.Join(lines, " "),
	)
}

const (
	serverPID       = "pgrep -f '^/opt/fakeengine'"
	serverVariables = "tr '\\0' ' ' </proc/$(" + serverPID + ")/environ"
	hostFiles       = "find /etc/hanode /etc/systemd/system /etc/keepalived /run/systemd/system -type f -exec " +
		"sha256sum {} + | sort; systemctl is-enabled hanode || true"
)

func refusedInstalls(s *site) {
	s.on(operatorHost, "scp -r prod/10.0.0.1 10.0.0.1:")
	before := s.on(1, hostFiles)
	for _, test := range []struct{ fault, undo, want string }{
		{"chmod 600 /srv/model", "chmod 644 /srv/model", "the user hanode cannot read /srv/model"},
		{"mv /srv/model /srv/moved", "mv /srv/moved /srv/model", "/srv/model does not exist"},
		{
			"cp /bin/sh /root; ln -s /root/sh /opt/env/bin/python; sed -i '1i#!/opt/env/bin/python' /opt/env/bin/vllm",
			"sed -i 1d /opt/env/bin/vllm",
			"sandbox hides /root/sh",
		},
		{
			"systemd-run -u other /opt/fakeengine; until curl -s 127.0.0.1:8000; do sleep 0.1; done",
			"systemctl stop other",
			"127.0.0.1:8000 is in use by other.service",
		},
	} {
		s.on(1, test.fault)
		s.expect(1, change(), 1, test.want, "nothing was installed")
		s.on(1, test.undo+"; test ! -e /srv/cache")
	}
	s.expect(1, change("FAULT=first"), 1, "| ValueError: first", "nothing was installed")
	s.expect(1, "systemctl is-active hanode", 3)
	if after := s.on(1, hostFiles); after != before {
		s.t.Errorf("failed installs changed the host from\n%s\nto\n%s", before, after)
	}
}

func firstInstalls(s *site) {
	s.on(1, `printf '#!/bin/sh\ntouch /dev/nvidia-uvm\n' >/usr/bin/nvidia-modprobe; chmod 755 /usr/bin/nvidia-modprobe`)
	for _, host := range s.hosts {
		s.expect(operatorHost, installCommand(host, ""), 0, "installed to /etc/hanode")
	}
	s.on(1,
		"test -e /dev/nvidia-uvm -a -e /srv/cache/hf/download -a -e /var/cache/hanode/log; "+
			"grep -x After=mnt-backups.mount "+
			dropIns+"/install.conf")
	key := s.on(operatorHost, "cat prod/client-key")
	s.expect(1, "runuser -u hanode -- grep -rse HF_HOME -e "+key+" /etc/hanode | wc -l | grep -x 0", 0)
	s.awaitHealthy()
}

func failedChanges(s *site) {
	server := s.on(1, serverPID)
	s.expect(1, change("HANODE_LOG_LEVEL=warn")+"; systemctl reload hanode@default-1; echo server=$("+serverPID+")", 0,
		"server="+server)
	s.expect(1, change("'WORD=new # note'"), 0, "the comment after WORD")
	s.expect(1, serverVariables, 0, "WORD=new # note")
	s.expect(1, change("FAULT=typo"), 1, "| ValueError: typo", "the previous configuration is running")
	s.expect(1, serverVariables, 0, "WORD=new")
	s.expect(1, change("HANODE_DATA_DIR=/var/lib/hanode-servers/default-1/other"), 1, "needs a restart",
		"the previous configuration is running")

	// Without install nothing is undone, but reload and status give the cause.
	s.awaitHealthy()
	s.expect(1, "echo FAULT=edited >>/etc/hanode/default-1/node.env; systemctl reload hanode@default-1", 1)
	s.await(operatorHost, "hactl status", "ValueError: edited")
	s.on(1, change("WORD=good"))
}

func interruptedChanges(s *site) {
	interrupt := func(lines ...string) {
		s.expect(
			1,
			": >/tmp/said; set -m; ("+strings.Replace(change(lines...), "hanode install", "exec hanode install", 1)+
				") &>/tmp/said &"+
				`until grep -q '| loading weights' /tmp/said; do kill -0 $!; sleep 0.1; done; kill -INT -- -$!; `+
				`wait $! || cat /tmp/said`,
			0,
			"the change continues",
		)
	}
	// The second install replaces the first. It fails after its own Ctrl-C, and goes back to what
	// last worked.
	interrupt("SLOW=1")
	interrupt("SLOW=2", "FAULT=late")
	s.on(1, "touch /srv/go")
	s.await(1, "journalctl -u hanode-install -n 8", "the previous configuration is running")
	s.expect(1, serverVariables, 0, "WORD=good")
	s.awaitHealthy()
}

func sharedBackups(s *site) {
	for _, host := range []string{"10.0.0.2", "10.0.0.1"} {
		s.await(
			operatorHost,
			"hactl leader transfer --to "+host+" || true; hactl leader show | grep -q '^"+host+
				" ' && hactl backup now && hactl backup list && echo taken-$?",
			"taken-0",
		)
	}
	s.on(2,
		"echo 'files:/backups /mnt/backups nfs noauto 0 0' >>/etc/fstab; umount -l /mnt/backups; "+
			"systemctl restart hanode")
	s.await(operatorHost, "hactl status", "/mnt/backups is in /etc/fstab, but is not mounted")
}

func hungNode(s *site) {
	s.on(witnessHost,
		"printf '[Service]\\nWatchdogSec=8\\n' >"+dropIns+
			"/watchdog.conf; systemctl daemon-reload; systemctl restart hanode; systemctl reload hanode")
	s.on(2, "systemctl stop hanode")
	s.on(1, "systemctl stop hanode")
	// It has no quorum, and has been reloaded. The timestamp moves with each ping.
	s.await(
		witnessHost,
		"show() { systemctl show -P $1TimestampMonotonic hanode; }; "+
			"echo outlived=$(($(show Watchdog) - $(show ExecMainStart) > 12000000))",
		"outlived=1",
	)
	s.expect(witnessHost, "systemctl show -p NRestarts hanode; kill -STOP $(pgrep -f '^[^ ]*hanode --reloaded')", 0,
		"NRestarts=0")
	s.await(witnessHost, "systemctl show -p NRestarts hanode", "NRestarts=1")
	s.on(2, "systemctl start hanode")
}

func rebootAndPurge(s *site) {
	s.reboot(1)
	s.awaitHealthy()
	s.expect(1, "echo mine >/etc/hanode/identity; dpkg --purge hastate", 0, "kept /var/lib/hanode",
		"kept /etc/hanode/identity")
	left := s.on(1,
		"find /etc/hanode /etc/keepalived/keepalived.conf "+dropIns+
			" -type f 2>/dev/null || true; ps -eo comm | grep -E 'hanode|keepalived|fakeengine' || true")
	if left != "/etc/hanode/identity" {
		s.t.Errorf("after the purge: %s", left)
	}
}
