// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"errors"
	"io"
	"slices"
	"syscall"
	"testing"
)

// TestAStateThatCannotBeTakenOverIsRefused before it is durable, whatever finds that out: a look at
// the disk when the archive begins, one when it is there, or one at the state.
func TestAStateThatCannotBeTakenOverIsRefused(t *testing.T) {
	const came = "what came"
	for refuses := range 3 {
		asked := 0
		ask := func() error {
			asked++
			if asked > refuses {
				return syscall.ENOSPC
			}
			return nil
		}
		var log calls
		o := log.hook(options("", &state{index: 4}))
		o.Room = func(need int64) error {
			if want := int64((2 - asked) * len(came)); need != want {
				t.Errorf("question %d is for %d bytes, want %d", asked, need, want)
			}
			return ask()
		}
		o.CheckState = func(s *io.SectionReader) error {
			if got, err := io.ReadAll(s); string(got) != came || err != nil {
				t.Errorf("the state is %q, %v", got, err)
			}
			return ask()
		}
		s := openStore(t, o)
		old := live(t, s, 4, 1)
		_, err := receive(t, s, 10, 2, archive(t, 10, 2, false, came))
		if !errors.Is(err, syscall.ENOSPC) || asked != refuses+1 {
			t.Errorf("question %d: %v", asked, err)
		}
		if got := files(t, s); !slices.Equal(got, []string{old + metaSuffix}) {
			t.Errorf("question %d: files are %v", asked, got)
		}
		log.want(t)
	}
}
