// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/exhaustive"
)

// TestAccess_SeededBugs checks that TestAccess_Matrix fails for each of these bugs. Building them
// takes long, so an ordinary run only checks that they still match the source.
func TestAccess_SeededBugs(t *testing.T) {
	for _, bug := range []struct{ name, file, old, new, finding string }{
		{
			name: "streams skip the check", file: "../internal/api/rpc/chain.go",
			old:     "s.admit(stream.Context(), m, caller)",
			new:     "s.admit(stream.Context(), m, nil)",
			finding: "wrong access: reader calls hastate.v1.ClusterService/SaveSnapshot",
		},
		{
			name: "identity is taken from metadata", file: "../internal/api/rpc/nodes.go",
			old:     "	if !c.who.MayBeNode() || !c.who.NamesNode(id) {\n		return false\n	}\n",
			new:     "",
			finding: "wrong access: app calls hastate.v1.PeerService/Forward",
		},
	} {
		t.Run(bug.name, func(t *testing.T) {
			path, pathErr := filepath.Abs(bug.file)
			source, err := os.ReadFile(path)
			if err = errors.Join(pathErr, err); err != nil || strings.Count(string(source), bug.old) != 1 {
				t.Fatalf("%s must contain %q exactly once: %v", bug.file, bug.old, err)
			}
			if !exhaustive.Enabled() {
				return
			}
			mutated, overlay := filepath.Join(t.TempDir(), "mutated.go"), filepath.Join(t.TempDir(), "overlay.json")
			replace, err := json.Marshal(map[string]any{"Replace": map[string]string{path: mutated}})
			err = errors.Join(err, os.WriteFile(overlay, replace, 0o600),
				os.WriteFile(mutated, []byte(strings.Replace(string(source), bug.old, bug.new, 1)), 0o600))
			if err != nil {
				t.Fatal(err)
			}
			out, err := exec.CommandContext(
				t.Context(), "go", "test", "-count=1", "-overlay", overlay, "-run", "^TestAccess_Matrix$", ".",
			).CombinedOutput()
			if err == nil || !strings.Contains(string(out), bug.finding) {
				t.Errorf("the matrix did not report %q (%v):\n%s", bug.finding, err, out[max(0, len(out)-4096):])
			}
		})
	}
}
