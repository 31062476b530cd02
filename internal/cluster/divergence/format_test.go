// SPDX-License-Identifier: Apache-2.0

package divergence

import (
	"reflect"
	"testing"

	"github.com/hastate/hastate/internal/storage/datadir"
)

func TestMark_ReadsTheFirstFormat(t *testing.T) {
	want := &record{Evidence: "its state differs at index 812", Reset: &datadir.Reset{Discard: true, Purge: 40}}
	if got, err := readRecord("testdata/v1"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v", got, err)
	}
}
