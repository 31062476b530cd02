// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/memdir"
)

// TestManualSetup_SecureCluster runs the manual's commands for a cluster with mutual TLS.
func TestManualSetup_SecureCluster(t *testing.T) {
	t.Parallel()
	block := shellBlock.FindStringSubmatch(manualSection(t, "deployment.md", "A secure cluster"))
	if block == nil {
		t.Fatal("the page has no commands under \"A secure cluster\"")
	}
	pid, dir := os.Getpid(), memdir.New(t)
	// The page uses fixed ports, so the test has a loopback address that no parallel test has.
	script := strings.ReplaceAll(block[1], "127.0.0.1", fmt.Sprintf("127.%d.%d.99", 1+pid/256%254, pid%256))
	out := runScript(t, "cd \"$HOME\"\n"+script+`
until hactl group set llm --drain 5s; do :; done
until hactl audit --by admin -o json | grep GroupService/Configure; do :; done
hactl cert issue viewer --role reader --dir certs
hactl --tls-cert certs/viewer.pem --tls-key certs/viewer.key member remove n3 --yes || echo "exit code $?"
grep -h 'audit.*viewer' n?.log
`, "-eu", "HOME="+dir, "XDG_CONFIG_HOME="+dir, "PATH="+filepath.Dir(hactlPath)+":"+os.Getenv("PATH"))
	for _, want := range []string{"admin", "GroupService/Configure", "exit code 5", "outcome=PermissionDenied"} {
		if !strings.Contains(out, want) {
			t.Errorf("the output lacks %q:\n%s", want, out)
		}
	}
}
