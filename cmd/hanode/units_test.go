// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/reload/reloader"
)

func TestUnits_ReloadAndOutlastTheLongestStop(t *testing.T) {
	examples, _ := filepath.Glob("../../examples/*/*.service")
	for _, path := range append(examples, "../../deploy/packages/hanode.service",
		"../../deploy/packages/hanode@.service") {
		unit, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		seconds := func(key string, value time.Duration) time.Duration {
			if m := regexp.MustCompile(key + `(\d+)`).FindSubmatch(unit); m != nil {
				value, _ = time.ParseDuration(string(m[1]) + "s")
			}
			return value
		}
		const handoverAndKill = 10 * time.Second
		drain := max(hastate.MaxStopDrainMillis*time.Millisecond+reloader.StopDrain, config.Default().Gate.StopTimeout)
		longest := drain + seconds("--child-stop-timeout ", child.DefaultStopTimeout) + handoverAndKill
		if got := seconds("TimeoutStopSec=", 0); got <= longest {
			t.Errorf("%s allows %v, but a stop may take %v", path, got, longest)
		}
		if !strings.Contains(string(unit), "\nExecReload=/usr/bin/hanode reload --env $MAINPID\n") {
			t.Errorf("%s cannot reload", path)
		}
	}
}

func TestChart_OutlastsTheGatesStop(t *testing.T) {
	template, err := os.ReadFile("../../deploy/helm/hastate/templates/_config.tpl")
	if err != nil {
		t.Fatal(err)
	}
	var allowed time.Duration
	if m := regexp.MustCompile(`max (\d+) \(ceil \$seconds\)`).FindSubmatch(template); m != nil {
		allowed, _ = time.ParseDuration(string(m[1]) + "s")
	}
	if want := config.Default().Gate.StopTimeout; allowed < want {
		t.Errorf("the grace period has %v for the gate, which may take %v before the model server is stopped",
			allowed, want)
	}
}

func TestUnits_TemplateHasTheSameSettings(t *testing.T) {
	settings := func(name string) string {
		unit, err := os.ReadFile("../../deploy/packages/" + name)
		if err != nil {
			t.Fatal(err)
		}
		return regexp.MustCompile(
			`(?m)^(#|Description=|ConditionPathExists=|JoinsNamespaceOf=hanode-weights@|After=keepalived|\w+=CAP_NET_RAW$).*\n|(-servers)?/%i| hanode\.service$`,
		).ReplaceAllString(string(unit), "")
	}
	plain, template := settings("hanode.service"), settings("hanode@.service")
	if plain != template {
		t.Errorf("hanode.service has\n%s\nbut hanode@.service has\n%s", plain, template)
	}
}
