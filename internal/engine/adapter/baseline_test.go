// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/tracker"
)

const fixture = "testdata/version1.json"

var (
	key   = BaselineKey{Model: "smol", Setup: "llama-server -m smol.gguf"}
	known = tracker.Baseline{CanaryPassed: true, TokenTime: 20 * time.Millisecond}
)

func TestRecord_HoldsUntilTheSetupChanges(t *testing.T) {
	for other, want := range map[BaselineKey]tracker.Baseline{
		key: known,
		{Model: "smol", Setup: key.Setup + " -ngl 0"}: {CanaryPassed: true},
		{Model: "other", Setup: key.Setup}:            {},
	} {
		if got := ReadBaseline(fixture).For(other); got != want {
			t.Errorf("for %+v it is %+v, want %+v", other, got, want)
		}
	}
}

func TestWrite_MatchesTheFixture(t *testing.T) {
	path := filepath.Join(t.TempDir(), "baseline.json")
	if err := WriteBaseline(path, NewBaselineKeeper(key, known)); err != nil {
		t.Fatal(err)
	}
	got, _ := os.ReadFile(path)
	want, err := os.ReadFile(fixture)
	if err != nil || !bytes.Equal(got, want) {
		t.Errorf("wrote %s, want %s (%v)", got, want, err)
	}
}

func TestRecord_KeepsTheLongestWaitForAnySetup(t *testing.T) {
	const withWait = "testdata/with_longest_wait.json"
	patient := known
	patient.LongestAnswered = 90 * time.Second
	path := filepath.Join(t.TempDir(), "baseline.json")
	if err := WriteBaseline(path, NewBaselineKeeper(key, patient)); err != nil {
		t.Fatal(err)
	}
	stored := ReadBaseline(withWait)
	if got := ReadBaseline(path); got != stored || stored.For(key) != patient {
		t.Errorf("wrote %+v, and the fixture has %+v", got, stored)
	}
	if got := stored.For(BaselineKey{Model: key.Model, Setup: "another"}); got.LongestAnswered != 90*time.Second {
		t.Errorf("another setup has %+v", got)
	}
}

func TestRead_KnowsNothingWithoutAGoodFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "baseline.json")
	if got := ReadBaseline(path); got != (BaselineRecord{}) {
		t.Errorf("a missing file gives %+v", got)
	}
	if err := os.WriteFile(path, []byte(`{"model":"smol","canary_passed":tr`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got := ReadBaseline(path); got != (BaselineRecord{}) {
		t.Errorf("a damaged file gives %+v", got)
	}
}
