// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"flag"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"
)

var containerImage = flag.String("container-host-image", "",
	"like -host-image, with docker.io and podman; empty: TestContainers is skipped")

// runtimeSetup fits the runtimes to a host whose disk is an overlay, and that has no cgroup
// controllers or /proc/sys/kernel to write to.
const runtimeSetup = `mkdir -p /etc/docker /etc/containers
echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers"\ngraphroot = "/var/lib/containers"\n' >/etc/containers/storage.conf
printf '[containers]\npids_limit = 0\ndefault_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]\n[engine]\nruntime = "runc"\n' >/etc/containers/containers.conf`

const containerNode = `node_id: n1
data_dir: /var/lib/hanode
listen: 127.0.0.1:7001
http_listen: 127.0.0.1:7101
bootstrap_expect: 1
gate: {listen: "127.0.0.1:8443"}
instances: [{kind: vllm, target: "http://127.0.0.1:8000", timeout: 2s}]
child: {command: [%s]}`

// TestContainers runs a model server in real Docker and Podman, under the packaged unit.
func TestContainers(t *testing.T) {
	if *containerImage == "" {
		t.Skip("it needs root and an image with the runtimes: use make test-containers")
	}
	engine := t.TempDir() + "/fakeengine"
	build := exec.Command("go", "build", "-tags", "netgo,osusergo", "-o", engine,
		"github.com/hastate/hastate/examples/fakeengine")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatal(err, string(out))
	}
	defer func(image string) { *hostImage = image }(*hostImage)
	*hostImage = *containerImage
	for _, runtime := range []string{"docker", "podman"} {
		t.Run(runtime, func(t *testing.T) {
			containerLife(newSite(t, *packageFile, []int{1}, engine+":/opt/fakeengine"), runtime)
		})
	}
}

func containerLife(s *site, runtime string) {
	s.on(1, runtimeSetup)
	if runtime == "docker" {
		s.on(1, "systemctl reset-failed; systemctl restart docker")
	}
	s.on(1, "tar -C /opt -c fakeengine | "+runtime+" import - localhost/engine")
	s.on(1, runtime+" run -d --name bystander --network none localhost/engine /fakeengine -http :1")
	configure := func(options string) {
		command := runtime + " " + options +
			" --name server -p 127.0.0.1:8000:8000 localhost/engine /fakeengine -dialect vllm -http 0.0.0.0:8000"
		s.on(1,
			"cat >/etc/hanode/hanode.yaml <<'EOF'\n"+
				fmt.Sprintf(containerNode, `"`+strings.ReplaceAll(command, " ", `", "`)+`"`)+"\nEOF")
	}
	id := runtime + " ps -aq --filter name=server"
	var last string
	awaitNew := func() {
		s.t.Helper()
		s.await(
			1,
			"now=$("+id+`); [ "${now:-none}" != '`+last+
				`' ] && curl -sf -m 2 127.0.0.1:7101/primary && curl -sf -m 2 127.0.0.1:8443/v1/models && `+
				`echo serves-$?`,
			"serves-0",
		)
		last = s.on(1, id)
	}
	awaitNone := func() {
		s.t.Helper()
		s.await(1, "echo all:$("+runtime+" ps -a --format '{{.Names}}'),servers:$(pgrep -cf '^/fakeengine').",
			"all:bystander,servers:1.")
	}
	const serverProcess = "$(pgrep -f '^/fakeengine -dialect')"

	configure("run -dit --restart unless-stopped")
	s.on(1,
		"install -D -t "+dropIns+" /usr/share/hastate/{gpu,"+runtime+"}.conf; printf '[Service]\\nRestart=no\\n' >"+
			dropIns+"/test.conf; systemctl daemon-reload; systemctl start hanode")
	awaitNew()
	s.expect(1, "systemctl reload hanode; "+id, 0, last)
	s.on(1, "kill -KILL "+serverProcess)
	awaitNew()

	// A server that is only silent may yet respond, so its node waits before it kills it.
	const watchdogPatience = 5 * time.Minute
	s.on(1, "kill -STOP "+serverProcess)
	s.patience += watchdogPatience
	awaitNew()
	s.patience -= watchdogPatience

	configure("container run --rm -it")
	s.on(1, "systemctl reload hanode")
	awaitNew()
	s.on(1, "systemctl stop hanode")
	s.expect(1, "journalctl -u hanode -n 10", 0, "exit code 0") // the server got SIGTERM
	awaitNone()

	for _, fault := range []string{"systemctl kill -s KILL --kill-whom=main hanode", "systemctl kill -s KILL hanode"} {
		s.on(1, "systemctl start hanode")
		awaitNew()
		s.on(1, fault+" || true") // systemctl fails if a process exits meanwhile
		awaitNone()
	}

	// Without the unit's cleanup, and after a power cut, the next node finds the container.
	configure("run")
	s.on(1, "echo ExecStopPost= >>"+dropIns+"/test.conf; systemctl daemon-reload; systemctl enable --now hanode")
	awaitNew()
	s.expect(
		1,
		"systemctl kill -s STOP hanode; systemctl kill -s KILL hanode || true; systemctl stop hanode; "+
			"curl -sf 127.0.0.1:8000/health; "+
			id,
		0,
		last,
	)
	s.on(1, "systemctl start hanode")
	awaitNew()
	s.powerOff(1)
	s.must(s.run("boot", "1"))
	awaitNew()
}
