// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestWithheld_ReachesNeitherTheServerNorItsKeeper(t *testing.T) {
	t.Setenv("WITHHELD", "secret")
	t.Setenv("PASSED", "setting")
	s := run(t, "echo $PPID >$DIR/keeper; echo $$ >$DIR/server; sleep 1000; true", func(cfg *Config) {
		cfg.Withheld = []string{"WITHHELD"}
	})
	for _, name := range []string{"keeper", "server"} {
		environ, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid(t, s.dir, name)))
		if err != nil || strings.Contains(string(environ), "WITHHELD=") ||
			!strings.Contains(string(environ), "PASSED=") {
			t.Errorf("the %s has other variables: %v", name, err)
		}
	}
	if changed := changedVariables(pid(t, s.dir, "keeper"), "WITHHELD"); len(changed) > 0 {
		t.Errorf("a reload would restart the server for %q", changed)
	}
}
