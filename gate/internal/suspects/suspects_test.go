// SPDX-License-Identifier: Apache-2.0

package suspects

import (
	"strconv"
	"testing"
	"time"
)

func TestTable(t *testing.T) {
	var table Table
	now := time.Unix(1e9, 0)
	twice := Record{ID: "a"}.With("n1", now).With("n1", now)
	if twice.Level() != Suspect {
		t.Errorf("after two crashes: level %d", twice.Level())
	}
	convict := twice.With("n2", now)
	table.Put(Decode(convict.Encode(now), now), now)
	for i := range 3 * maxRecords {
		table.Put(Record{ID: strconv.Itoa(i)}.With("n1", now).With("n2", now), now)
	}
	if len(table.records) > maxRecords {
		t.Errorf("%d records", len(table.records))
	}
	if level := table.Get("a", now.Add(TTL-time.Second)).Level(); level != Refused {
		t.Errorf("after a flood of suspects: level %d", level)
	}
	if level := table.Get("a", now.Add(TTL)).Level(); level != Clear {
		t.Errorf("after the TTL: level %d", level)
	}
}
