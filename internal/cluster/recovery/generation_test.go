// SPDX-License-Identifier: Apache-2.0

package recovery

import (
	"os"
	"path/filepath"
	"testing"
)

// Every later version must read this format of recovery.json.
func TestOpenGeneration_Format1(t *testing.T) {
	path := filepath.Join(t.TempDir(), File)
	if err := os.WriteFile(path, []byte(`{"generation":7,"recovered":9}`+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if g, err := OpenGeneration(path); err != nil || g.Current() != 7 || !g.Removed() {
		t.Errorf("got %+v, %v", g.load(), err)
	}
}
