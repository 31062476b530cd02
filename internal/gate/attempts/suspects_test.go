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
	twice := SuspectRecord{ID: "a"}.With(Crash{}, now).With(Crash{}, now)
	if twice.Level() != Suspect {
		t.Errorf("after two crashes: level %d", twice.Level())
	}
	convict := twice.With(Crash{InTurn: true}, now)
	table.Put(DecodeSuspect(convict.Encode(now), now), now)
	for i := range 3 * maxRecords {
		table.Put(SuspectRecord{ID: strconv.Itoa(i)}.With(Crash{}, now).With(Crash{}, now), now)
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
	alone := Crash{Alone: true, New: true}
	inTurn := Crash{InTurn: true}
	oneTooMany := Crash{InTurn: true, Overloaded: true}
	for name, c := range map[string]struct {
		crashes []Crash
		want    SuspectLevel
	}{
		"alone in one crash":             {[]Crash{alone}, Clear},
		"alone in two":                   {[]Crash{alone, alone}, Suspect},
		"alone in the third":             {[]Crash{{}, {}, alone}, Refused},
		"in its turn in the third":       {[]Crash{{}, {}, inTurn}, Refused},
		"one too many in the third":      {[]Crash{{}, {}, oneTooMany}, Suspect},
		"the same, and new in the first": {[]Crash{{New: true}, {}, oneTooMany}, Refused},
		"a bystander of four":            {make([]Crash, MaxCrashes-1), Suspect},
		"there for five":                 {make([]Crash, MaxCrashes), Refused},
	} {
		now := time.Now()
		var record SuspectRecord
		for _, crash := range c.crashes {
			record = DecodeSuspect(record.With(crash, now).Encode(now), now)
		}
		if record.Level() != c.want {
			t.Errorf("%s: level %d, want %d", name, record.Level(), c.want)
		}
	}
}
