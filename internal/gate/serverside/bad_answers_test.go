// SPDX-License-Identifier: Apache-2.0

package serverside

import (
	"testing"
	"time"
)

func TestBadAnswers(t *testing.T) {
	var run badAnswers
	at := func(second int64) time.Time { return time.Unix(second, 0) }
	inference := func(second int64) answeredRequest { return answeredRequest{asked: at(second), inference: true} }
	want := func(after string, count int, endsInError bool) {
		t.Helper()
		if run.count != count || run.endsInError != endsInError {
			t.Errorf("after %s: %d bad answers, the last an error: %v", after, run.count, run.endsInError)
		}
	}

	run.addWrong(at(10), "", false)
	run.addError(inference(10), false)
	want("an error", 2, true)
	run.addGood(at(9))
	want("an earlier request", 2, false)
	run.addWrong(at(12), "", false)
	run.addGood(at(11))
	want("a request between the bad ones", 0, false)

	run.addError(inference(13), false)
	run.addGood(at(8))
	want("any good answer of a server that may have been full", 0, false)

	run.addError(inference(14), true)
	run.addGood(at(8))
	want("an earlier request of a server with a queue", 1, false)
	run.addGood(at(15))
	want("a later one", 0, false)
}
