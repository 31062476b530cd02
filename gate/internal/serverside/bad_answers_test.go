// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"testing"
	"time"
)

func TestBadAnswers(t *testing.T) {
	var run badAnswers
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	want := func(after string, count int, endsInError bool) {
		t.Helper()
		if gotCount, gotError := run.read(); gotCount != count || gotError != endsInError {
			t.Errorf("after %s: %d bad answers, the last an error: %v", after, gotCount, gotError)
		}
	}

	run.addWrongText(at(10))
	run.addError()
	want("an error", 2, true)
	run.addGood(at(9))
	want("an earlier request", 2, false)
	run.addWrongText(at(12))
	run.addGood(at(11))
	want("a request between the bad ones", 0, false)

	run.addError()
	run.addGood(at(8))
	want("any good answer that follows only errors", 0, false)
}
