// SPDX-License-Identifier: Apache-2.0

package build

import (
	"os"
	"strings"
	"testing"
)

// pip and Helm install from a subdirectory, so their manifests need a copy of the version.
func TestArtifactsHaveOneVersion(t *testing.T) {
	v := strings.TrimSpace(versionFile)
	if !strings.HasPrefix(Version(), "v"+v) {
		t.Errorf("the programs report %s, want v%s", Version(), v)
	}
	for line, file := range map[string]string{
		`version = "` + v + `"`: "python/pyproject.toml",
		"version: " + v:         "deploy/helm/hastate/Chart.yaml",
		"appVersion: " + v:      "deploy/helm/hastate/Chart.yaml",
	} {
		data, err := os.ReadFile("../../../" + file)
		if err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(string(data), "\n"+line+"\n") {
			t.Errorf("%s lacks the line %q: run make version", file, line)
		}
	}
}
