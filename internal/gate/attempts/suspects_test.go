// SPDX-License-Identifier: Apache-2.0

package attempts

import (
	"strconv"
	"testing"
	"time"
)

func TestTable(t *testing.T) {
	var table Suspects
	now := time.Unix(1e9, 0)
	twice := SuspectRecord{ID: "a"}.With("n1", false, now).With("n1", false, now)
	if twice.Level() != Suspect {
		t.Errorf("after two crashes: level %d", twice.Level())
	}
	convict := twice.With("n2", true, now)
	table.Put(DecodeSuspect(convict.Encode(now), now), now)
	for i := range 3 * maxRecords {
		table.Put(SuspectRecord{ID: strconv.Itoa(i)}.With("n1", false, now).With("n2", false, now), now)
	}
	if len(table.records) > maxRecords {
		t.Errorf("%d records", len(table.records))
	}
	if level := table.Get("a", now.Add(SuspectTTL-time.Second)).Level(); level != Refused {
		t.Errorf("after a flood of suspects: level %d", level)
	}
	if level := table.Get("a", now.Add(SuspectTTL)).Level(); level != Clear {
		t.Errorf("after the TTL: level %d", level)
	}
}

func TestRecord_IsRefusedOnceItIsSingledOut(t *testing.T) {
	for name, c := range map[string]struct {
		singledOut []bool
		want       SuspectLevel
	}{
		"alone in two crashes":     {[]bool{true, true}, Suspect},
		"in its turn in the third": {[]bool{false, false, true}, Refused},
		"a bystander of four":      {[]bool{true, true, false, false}, Suspect},
		"there for five":           {make([]bool, MaxCrashes), Refused},
	} {
		var record SuspectRecord
		for _, singledOut := range c.singledOut {
			record = record.With("n1", singledOut, time.Now())
		}
		if record.Level() != c.want {
			t.Errorf("%s: level %d, want %d", name, record.Level(), c.want)
		}
	}
}
