// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestInputForms(t *testing.T) {
	t.Setenv("HACTL_ENDPOINTS", " "+newFakeNode().serve(t)+"/,")
	for _, test := range [][2]string{
		{"session put a x --ttl 7d --timeout 0 --model-digest " + strings.ToUpper(digest), "written"},
		{"session get a -o JSON", `"604800000"`},
		{"session get a", digest},
		{"model register llama:v7 --size 2GiB --digest " + strings.ToUpper(digest), "2147483648"},
		{"group set chat --session-value-bytes 128KiB --yes -o json", "131072"},
		{"rollout start chat llama:v7 --strategy Blue-Green -o json", "BLUE_GREEN"},
		{"member add n4 127.0.0.1:7004/ -o json", `"127.0.0.1:7004"`},
		{"preset show Llama.cpp", "llamacpp"},
	} {
		code, stdout, stderr := runHere(t, nil, strings.Fields(test[0])...)
		if code != exitOK || !strings.Contains(stdout, test[1]) {
			t.Errorf("hactl %s: exit %d, want %q in %s%s", test[0], code, test[1], stdout, stderr)
		}
	}
}

func TestCleanEndpoints(t *testing.T) {
	got := cleanEndpoints([]string{" a:1/", "b:2 c:3", "", "dns:///d:4", "unix:/run/a b"})
	if want := []string{"a:1", "b:2", "c:3", "dns:///d:4", "unix:/run/a b"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	// A blank list must not fall back to the default endpoint, which may be another cluster.
	if code, _, stderr := runHere(t, nil, "status", "--endpoints", " , "); code != exitUsage {
		t.Errorf("blank endpoints: exit %d, %s", code, stderr)
	}
}

func TestSnapshot_StandardStreams(t *testing.T) {
	t.Setenv("HACTL_ENDPOINTS", newFakeNode().serve(t))
	path, scratch := filepath.Join(t.TempDir(), "file"), t.TempDir()
	runHere(t, nil, "snapshot", "save", path)
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	code, archive, stderr := runHere(t, nil, "snapshot", "save", "-")
	if code != exitOK || archive != string(want) || !strings.Contains(stderr, "bytes saved") {
		t.Fatalf("save: exit %d, %d bytes of %d, stderr %q", code, len(archive), len(want), stderr)
	}
	t.Setenv("TMPDIR", scratch)
	for _, test := range []struct {
		command, stdin string
		code           int
		want           string
	}{
		{"inspect -", archive, exitOK, "FILE BYTES"},
		{"restore - --yes", archive, exitOK, "records restored"},
		{"restore -", archive, exitUsage, "--yes"},
		{"restore - --yes", archive[:len(archive)-1], exitFailed, "another archive"},
	} {
		code, stdout, stderr := runHere(t, strings.NewReader(test.stdin), strings.Fields("snapshot "+test.command)...)
		if code != test.code || !strings.Contains(stdout+stderr, test.want) {
			t.Errorf("%s: exit %d, %s%s", test.command, code, stdout, stderr)
		}
	}
	if left, _ := os.ReadDir(scratch); len(left) > 0 {
		t.Errorf("temporary files are left: %v", left)
	}
	if err := new(app).checkDestination("-"); exitCode(err) != exitUsage { // no raw output: a terminal
		t.Errorf("an archive is written to a terminal: %v", err)
	}
}

func TestContextList_WarnsOfUnknownCurrent(t *testing.T) {
	t.Setenv("XDG_CONFIG_HOME", t.TempDir())
	if err := (config{Current: "Prod", Contexts: map[string]target{"prod": {}}}).save(); err != nil {
		t.Fatal(err)
	}
	code, _, stderr := runHere(t, nil, "context", "list")
	if code != exitOK || !strings.Contains(stderr, `"Prod" does not exist`) {
		t.Errorf("exit %d, stderr %q", code, stderr)
	}
}

func TestMemberAdd_RefusesURL(t *testing.T) {
	code, _, stderr := runHere(
		t, nil, "member", "add", "n4", "http://127.0.0.1:7004", "--endpoints", newFakeNode().serve(t),
	)
	if code != exitFailed || !strings.Contains(stderr, "write 127.0.0.1:7004") {
		t.Errorf("exit %d, stderr %q", code, stderr)
	}
}
