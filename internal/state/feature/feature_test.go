// SPDX-License-Identifier: Apache-2.0

package feature

import (
	"errors"
	"strings"
	"testing"

	"github.com/hastate/hastate"
)

func TestRequire(t *testing.T) {
	for _, ok := range [][2]uint32{{0, 1}, {1, 1}, {2, 1}, {2, 2}} {
		if err := Require(ok[0], ok[1], "purging"); err != nil {
			t.Errorf("level %d, needed %d: %v", ok[0], ok[1], err)
		}
	}
	for _, level := range []uint32{0, 1} {
		err := Require(level, Level2, "purging")
		if !errors.Is(err, hastate.ErrPrecondition) ||
			!strings.Contains(err.Error(), "at level 1") ||
			!strings.Contains(err.Error(), "hactl cluster upgrade") {
			t.Errorf("level %d: %v", level, err)
		}
	}
}

func TestCheckSupported(t *testing.T) {
	if err := CheckSupported(Highest, "the archive"); err != nil {
		t.Error(err)
	}
	if err := CheckSupported(Highest+1, "the archive"); !errors.Is(err, hastate.ErrPrecondition) {
		t.Errorf("a higher level: %v", err)
	}
}
