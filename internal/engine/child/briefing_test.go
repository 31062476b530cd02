// SPDX-License-Identifier: Apache-2.0

package child

import (
	"fmt"
	"os"
	"strings"
	"testing"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func TestBriefing_ReachesTheServerAndRestartsItOnlyIfItChanges(t *testing.T) {
	s := run(t, "echo $PPID >$DIR/keeper; echo $$ >$DIR/server; sleep 1000; true {version}", func(cfg *Config) {
		cfg.Model = &pb.ModelRef{Name: "m", Version: "v2"}
		cfg.Briefing.Variables = map[string]string{"HASTATE_GROUP": "notes", "HASTATE_MODEL": "m:v1"}
	})
	data, err := os.ReadFile(fmt.Sprintf("/proc/%d/environ", pid(t, s.dir, "server")))
	environ := string(data)
	if !strings.Contains(environ, "HASTATE_GROUP=notes") || !strings.Contains(environ, "HASTATE_MODEL=m:v2") ||
		strings.Contains(environ, briefingVariable) {
		t.Errorf("the server has other variables: %v", err)
	}

	keeper := pid(t, s.dir, "keeper")
	if changed := changedVariables(keeper); len(changed) > 0 || s.briefingChanged(keeper) {
		t.Errorf("a reload would restart the server: %q", changed)
	}
	next := &Child{cfg: Config{Briefing: Briefing{Variables: map[string]string{"HASTATE_GROUP": "other"}}}}
	if !next.briefingChanged(keeper) {
		t.Error("a reload would leave the server in its former group")
	}
}

func TestBriefing_ReachesAContainer(t *testing.T) {
	t.Setenv("HASTATE_GROUP", "")
	t.Setenv(briefingVariable, `{"Variables": {"HASTATE_GROUP": "notes"}, "Mount": "/data/tls"}`)
	options, err := takeBriefing()
	if got := strings.Join(options, " "); err != nil || got != "--env=HASTATE_GROUP --volume=/data/tls:/data/tls:ro,z" {
		t.Errorf("the options are %q: %v", got, err)
	}
}
