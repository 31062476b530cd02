// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"os"
	"path"
	"path/filepath"
	"testing"
)

func TestLocalData_StaysOnThisMachine(t *testing.T) {
	dir := t.TempDir()
	const file = "hosts: [data, b.example]\nwitness: c.example\nmodels: {chat: {preset: vllm, command: vllm serve /m}}"
	if err := os.WriteFile(filepath.Join(dir, FleetFile), []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	plan, err := NewPlan(Request{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	const secret = "a session"
	for _, name := range []string{"models.yaml", "nodes/n1/state.db"} {
		if err := plan.write(path.Join(LocalDataDir, name), []byte(secret)); err != nil {
			t.Fatal(err)
		}
	}
	if err := plan.Write(); err != nil {
		t.Fatal(err)
	}

	directory, err := OpenDirectory(dir)
	if err != nil {
		t.Fatal(err)
	}
	shared, err := directory.SharedFiles()
	if err != nil || shared["data/"+ConfigFile] == "" {
		t.Fatalf("the sealed copy lacks the host's files: %v", err)
	}
	installed, err := plan.HostFiles(plan.Hosts[0])
	if err != nil || installed.NodeID() != "data" {
		t.Fatalf("the host's files are those of %q: %v", installed.NodeID(), err)
	}
	for _, files := range []Files{shared, installed} {
		for name, text := range files {
			if text == secret {
				t.Errorf("%s goes to the hosts", name)
			}
		}
	}
}
