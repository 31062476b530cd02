// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"slices"
	"testing"

	"github.com/hastate/hastate/internal/engine/kinds"
)

// A kind of server is one file here and one row in internal/engine/kinds.
func TestEveryPresetHasItsRow(t *testing.T) {
	for name := range registered {
		if !slices.Contains(Names(), name) {
			t.Errorf("preset %s has no row in internal/engine/kinds", name)
		}
	}
	for _, kind := range kinds.All() {
		if registered[kind.Name] == nil {
			t.Errorf("row %s has no preset", kind.Name)
			continue
		}
		if !kind.Generic && len(signsOf(kind)) == 0 {
			t.Errorf("%s cannot be detected: give its preset signs, or its row Owners", kind.Name)
		}
		if kind.OpenAI {
			s, err := Open(kind.Name, Config{Target: "http://127.0.0.1:1"})
			if err != nil {
				t.Fatal(err)
			}
			if _, ok := s.(httpServer); !ok {
				t.Errorf("%s has the OpenAI API, but its continuation is not checked: embed *client", kind.Name)
			}
			_ = s.Close()
		}
	}
}
