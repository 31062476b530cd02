// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/base/sockets"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
	"github.com/hastate/hastate/internal/testutil/fleetedits"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

var sequences = flag.Uint64("sequences", 0, "how many sequences of ten edits TestRandomEdits makes")

// weights returns the directories that the ready servers of chat or default have loaded.
func (s *site) weights() (loaded []string) {
	var servers []*imitatedServer
	s.mu.Lock()
	for _, m := range s.machines {
		for dir, running := range m.nodes {
			if dir == "chat-1" || running.server.Group == "default" {
				servers = append(servers, running.server)
			}
		}
	}
	s.mu.Unlock()
	for _, server := range servers {
		if status := server.status(); status.State == pb.InstanceState_INSTANCE_STATE_READY {
			loaded = append(loaded, cmp.Or(status.Model.GetVersion(), path.Base(server.Command[2])))
		}
	}
	return loaded
}

// expectConverged checks that nothing is left to do, and that so many servers have these weights.
func (s *site) expectConverged(file, weights string, servers int) {
	s.t.Helper()
	r := s.inspect(file)
	if len(r.Steps) > 0 || len(r.status.GetProblems()) > 0 || int(r.status.GetQuorum().GetVoters()) != len(r.hosts) {
		s.t.Fatalf("steps %+v, problems %q, quorum %v", r.Steps, r.status.GetProblems(), r.status.GetQuorum())
	}
	if got := s.weights(); !slices.Equal(got, slices.Repeat([]string{weights}, servers)) {
		s.t.Fatalf("the servers have %q, want %d with %s", got, servers, weights)
	}
}

// watchAvailability fails the test if chat is ever without a ready server.
func (s *site) watchAvailability() {
	s.changes.Go(func() {
		if retry.Poll(s.t.Context(), 500*time.Millisecond, func() bool { return len(s.weights()) == 0 }) == nil {
			s.t.Error("no server is ready")
		}
	})
}

func TestRandomEdits(t *testing.T) {
	t.Parallel()
	for seed := range cmp.Or(*sequences, exhaustive.Pick[uint64](1, 10)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t)
				for i, edit := range fleetedits.Sequence(seed, exhaustive.Sample(3, 10)) {
					s.tryEdit(edit)
					if i == 0 {
						s.watchAvailability()
					}
				}
			})
		})
	}
}

func (s *site) tryEdit(edit fleetedits.Edit) {
	s.t.Logf("== %+v", edit)
	patience := cmp.Or(time.Duration(edit.Interrupt*float64(15*time.Second)), time.Hour)
	ctx, cancel := context.WithTimeout(s.t.Context(), patience)
	defer cancel()
	err := s.apply(ctx, edit.File())
	s.t.Log("result:", err)
	switch {
	case err == nil && edit.Wrong:
		s.t.Fatal("a wrong file was applied")
	case err == nil:
		s.expectConverged(edit.File(), edit.Weights, len(edit.Hosts))
	case !edit.Wrong && edit.Interrupt == 0:
		s.t.Fatal("a correct file did not converge")
	}
}

func chatFile(weights, version string) string {
	return "hosts: [10.0.0.1, 10.0.0.2]\nwitness: 10.0.0.3\nprofile: wan\nmodels:\n  chat:\n    preset: vllm\n" +
		"    command: /opt/vllm serve /srv/" + weights + "\n    version: " + version + "\n"
}

func expectText(t *testing.T, got any, want ...string) {
	t.Helper()
	for _, text := range want {
		if !strings.Contains(fmt.Sprint(got), text) {
			t.Fatalf("%q is not in: %v", text, got)
		}
	}
}

func TestVersions_FirstRolloutAndBadVersion(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		must(t, s.apply(t.Context(), chatFile("v1", "")))
		s.watchAvailability()
		must(t, s.apply(t.Context(), chatFile("v2", "m:v2")))
		expectText(t, s.progress, "roll out m:v2 in place of m:unversioned", "1/2", "2/2")
		s.expectConverged(chatFile("v2", "m:v2"), "v2", 2)

		expectText(
			t,
			s.apply(t.Context(), chatFile("broken", "m:v3")),
			"m:v3 failed, and the model is back on m:v2",
			"exited",
		)
		expectText(t, s.weights(), "[v2 v2]")
	})
}

func TestVersions_FirstInstallLeavesNothingToDo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "m:v1")
		must(t, s.apply(t.Context(), file))
		server := findServer(s.inspect(file).status, "chat", "10.0.0.1-chat-1")
		if runningVersion(server) != "m:v1" || server.GetReason() != "" {
			t.Errorf("status shows %v", server)
		}
	})
}

func TestChangesByHand_AreReportedAndUndone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		ctx := t.Context()
		file := chatFile("{version}", "m:v1")
		must(t, s.apply(ctx, file))
		byHand := &versionChange{Run: s.inspect(file), group: "chat", target: "m:v2"}
		must(t, byHand.do(ctx))
		must(t, byHand.promote(ctx, "10.0.0.1-chat-1"))
		must(t, byHand.demote(ctx, "10.0.0.2"))

		must(t, Restart(ctx, s.options(file), "chat", nil))
		expectText(t, s.weights(), "[v2 v2]")
		r := s.inspect(file)
		expectText(t, r.status.GetProblems(), "group chat has the version m:v2, but fleet.yaml says m:v1")
		expectText(
			t,
			r.Steps,
			"roll out m:v1 in place of m:v2",
			"10.0.0.2 give it a vote",
			"take the vote from 10.0.0.1-chat-1",
		)
		must(t, s.apply(ctx, file))
		s.expectConverged(file, "v1", 2)

		// With nothing to do, a model that does not serve is still a failure.
		for _, address := range []string{"10.0.0.1", "10.0.0.2"} {
			s.machines[address].nodes["chat-1"].stop()
		}
		expectText(t, s.apply(ctx, file), "the model chat does not serve")
	})
}

func TestFirstRun_CanBeCorrected(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "m:v1")
		// Only ssh reaches the witness at this address.
		s.machines["10.0.0.33"] = s.machines["10.0.0.3"]
		taken, err := sockets.Listen("10.0.0.33:7001")
		must(t, err)
		expectText(t, s.apply(t.Context(), strings.Replace(file, "10.0.0.3", "10.0.0.33", 1)), "start 10.0.0.33")
		must(t, taken.Close())

		must(t, s.apply(t.Context(), file))
		s.expectConverged(file, "v1", 2)

		expectText(
			t,
			s.apply(t.Context(), strings.Replace(file, "10.0.0.3", "witness", 1)),
			"witness is the machine of the node 10.0.0.3",
		)
		expectText(
			t,
			s.apply(t.Context(), strings.Replace(file, "10.0.0.2", "10.0.0.2, witness", 1)),
			"are the same machine",
		)
		refuse := func(question string) error { return errors.New(question) }
		expectText(t, Reset(t.Context(), s.options(file), refuse), "10.0.0.1, 10.0.0.2, 10.0.0.3", "all sessions")
		s.expectConverged(file, "v1", 2)

		must(t, Reset(t.Context(), s.options(file), func(string) error { return nil }))
		file = strings.Replace(file, "10.0.0.2", "10.0.0.4", 1)
		must(t, s.apply(t.Context(), file))
		s.expectConverged(file, "v1", 2)
	})
}

func TestPreflight_ListsAllThatIsWrong(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		s.machines["10.0.0.1"].failing = "name witness\nprogram /opt/vllm\nport 10.0.0.2 7001\n"
		s.machines["10.0.0.1"].facts = "architecture x86_64\nfree:/run 0\n"
		s.machines["10.0.0.2"].failing = "port 10.0.0.1 8444\n"
		s.machines["10.0.0.2"].facts = fmt.Sprintf("free:/var/lib 2048\nclock %d\n", time.Now().Add(-time.Hour).Unix())
		s.machines["witness"].facts = "architecture aarch64\nformat .deb\n"
		options := s.options(strings.Replace(chatFile("v1", ""), "10.0.0.3", "[witness, nowhere]", 1))
		options.Packages = []*Package{newPackage("hastate_amd64.deb", []byte("data"))}

		_, err := Inspect(t.Context(), options)
		expectText(t, err, "10.0.0.1 cannot resolve witness", "10.0.0.1 does not have the program /opt/vllm",
			"10.0.0.1 cannot reach port 7001 of 10.0.0.2", "/run has 0 MiB free", "1h0m0s behind",
			"witness needs a .deb package for arm64", "nowhere is unreachable")
		expectText(
			t,
			s.progress,
			"warning: 10.0.0.2 cannot reach port 8444",
			"warning: 10.0.0.2: /var/lib has only 2 MiB",
		)

		options.Packages = append(
			options.Packages,
			newPackage("hastate_arm64.deb", nil),
			newPackage("hastate.aarch64.rpm", nil),
		)
		r, _ := Inspect(t.Context(), options)
		expectText(t, r.host("10.0.0.1").pkg.name+" "+r.host("witness").pkg.name, "hastate_amd64.deb hastate_arm64.deb")
	})
}

func TestPreflight_OnlyWarnsOfWhatMayWork(t *testing.T) {
	t.Parallel()
	for _, test := range []struct{ failing, facts, warning string }{
		{failing: "name witness\n", warning: "cannot resolve witness"},
		{failing: "port 10.0.0.2 7001\n", warning: "cannot reach port 7001"},
		{failing: "port 10.0.0.2 8444\n", warning: "cannot reach port 8444"},
		{failing: "program /opt/vllm\n", facts: "mounts yes\n", warning: "does not have the program"},
		{facts: "free:/usr 0\n", warning: "/usr has 0 MiB"},
		{facts: "free:/var/lib 0\n", warning: "/var/lib has only 0 MiB"},
	} {
		t.Run(test.warning, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newSite(t)
				s.machines["10.0.0.1"].failing = test.failing
				s.machines["10.0.0.1"].facts = test.facts
				options := s.options(strings.Replace(chatFile("v1", ""), "10.0.0.3", "witness", 1))
				options.Packages = []*Package{newPackage("hastate.deb", []byte("data"))}
				r, err := Inspect(t.Context(), options)
				must(t, err)
				expectText(t, s.progress, test.warning)
				if len(r.cutOff) > 0 {
					t.Errorf("%q count as cut off", r.cutOff)
				}
			})
		})
	}
}

func TestIdentity_WipedCloneJoins(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		must(t, s.apply(t.Context(), file))
		s.machines["10.0.0.4"].files = maps.Clone(s.machines["10.0.0.2"].files)
		must(t, s.apply(t.Context(), strings.Replace(file, "10.0.0.2", "10.0.0.2, 10.0.0.4", 1)))
		expectText(t, s.weights(), "[v1 v1 v1]")
	})
}

func TestPreflight_WaitsForAName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		h := &host{}
		h.standIn = func(_ context.Context, _ string, _ []string, questions []byte, stdout io.Writer) (err error) {
			if time.Since(began) < 5*time.Second {
				_, err = stdout.Write(questions)
			}
			return err
		}
		if failed, err := h.ask(t.Context(), []string{"name gpu2"}); len(failed) > 0 || err != nil {
			t.Error(failed, err)
		}
	})
}
