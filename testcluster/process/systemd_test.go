// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
)

// A first node has no quorum, and its model server never gets ready. systemd must hear that it has
// started all the same, and the server must not learn systemd's socket.
func TestSystemd_ReadyWithoutQuorumOrModel(t *testing.T) {
	dir, ports := t.TempDir(), addresses(t, 4)
	socket, environment := "@hastate-notify-"+ports[0], filepath.Join(dir, "environment")
	systemd, err := net.ListenPacket("unixgram", socket)
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	node := start(t, proc.Spec{
		Name: "n1",
		Path: hanodePath,
		Env:  []string{"NOTIFY_SOCKET=" + socket, "INHERITED=yes"},
		Args: []string{
			"run",
			"--node-id",
			"n1",
			"--data-dir",
			filepath.Join(dir, "data"),
			"--listen",
			ports[0],
			"--http-listen",
			"",
			"--bootstrap-expect",
			"3",
			"--join",
			strings.Join(ports[:3], ","),
			"--instance-kind",
			"vllm",
			"--instance-target",
			"http://" + ports[3],
			"--instance-address",
			ports[3],
			"--",
			"sh",
			"-c",
			`env >"$0.tmp" && mv "$0.tmp" "$0" && exec tail -f /dev/null`,
			environment,
		},
	})

	message := make([]byte, 256)
	_ = systemd.SetReadDeadline(time.Now().Add(patience))
	n, _, err := systemd.ReadFrom(message)
	if err != nil || string(message[:n]) != "READY=1" {
		t.Fatalf("got %q, %v, want READY=1:\n%s", message[:n], err, node.Tail())
	}
	conn, err := net.Dial("tcp", ports[0])
	if err != nil {
		t.Fatalf("ready, but not listening: %v", err)
	}
	conn.Close()

	var inherited []byte
	eventually(t, "the model server starts", func() (err error) {
		inherited, err = os.ReadFile(environment)
		return err
	})
	if !strings.Contains(string(inherited), "INHERITED=yes") || strings.Contains(string(inherited), "NOTIFY_SOCKET") {
		t.Error("the model server must inherit the environment, except NOTIFY_SOCKET")
	}
	send(t, node, syscall.SIGTERM)
	if code := ended(t, node); code != 0 {
		t.Errorf("exit %d:\n%s", code, node.Tail())
	}
}
