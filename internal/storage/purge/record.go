// SPDX-License-Identifier: Apache-2.0

package purge

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// RecordPrefix begins the ID of a session that holds a Record.
const RecordPrefix = "purge/"

// recordLabels is how many labels fill a record, which then takes half of a session's value.
const recordLabels = 800

// Record is a purge, or a part of one with many selectors. A state that has the record has none of
// the sessions that the purge deleted.
type Record struct {
	// UnixMs is when the purge last ran. It rises each time, whatever the clocks do.
	UnixMs int64 `json:"unix_ms"`
	// Group is empty for all groups.
	Group string `json:"group,omitempty"`
	// Selectors has the hashes of each selector's labels, because a label may name a person.
	Selectors [][]string `json:"selectors"`
	// Audited reports whether the purge is known only from the audit trail. Later backups then
	// lack its record too, so only their time tells them from earlier ones.
	Audited bool `json:"audited,omitempty"`
}

// NewRecords returns the records of a purge.
func NewRecords(unixMs int64, group string, selectors [][]Label) (records []Record) {
	labels := recordLabels
	for _, selector := range selectors {
		if labels >= recordLabels {
			records = append(records, Record{UnixMs: unixMs, Group: group})
			labels = 0
		}
		var hashes []string
		for _, label := range selector {
			hashes = append(hashes, label.hash())
		}
		slices.Sort(hashes)
		last := &records[len(records)-1]
		last.Selectors = append(last.Selectors, hashes)
		labels += len(selector)
	}
	return records
}

func (l Label) hash() string { return hash(fmt.Appendf(nil, "%d:%s=%s", len(l.Key), l.Key, l.Value)) }

func hash(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:16])
}

// ID is that of the record's session. A repeated purge has the same one, and so takes no more space.
func (r Record) ID() string {
	return RecordPrefix + hash(fmt.Appendf(nil, "%s %s", r.Group, r.Selectors))
}

// Encode returns the value of the record's session.
func (r Record) Encode() []byte {
	value, _ := json.Marshal(r) // it has only numbers and strings
	return value
}

// Decode reads what Encode has written.
func Decode(value []byte) (r Record, err error) {
	if err := json.Unmarshal(value, &r); err != nil {
		return Record{}, err
	}
	// A selector without labels would match every session of the group.
	isEmpty := func(hashes []string) bool { return len(hashes) == 0 }
	if len(r.Selectors) == 0 || slices.ContainsFunc(r.Selectors, isEmpty) {
		return Record{}, errors.New("a selector is missing or empty")
	}
	return r, nil
}

// Follows reports whether the purge came after a backup was written. inBackup is the backup's record
// with the same ID, or the zero Record.
func (r Record) Follows(inBackup Record, backupUnixMs int64) bool {
	return r.UnixMs > inBackup.UnixMs && (!r.Audited || r.UnixMs >= backupUnixMs)
}

// Matcher returns a function that reports whether any of these purges deletes a session.
func Matcher(records []Record) func(*pb.Session) bool {
	// Each hash is the key of a label without a value, and the group is one more label.
	const groupKey = "group"
	var all [][]Label
	for _, r := range records {
		for _, hashes := range r.Selectors {
			var labels []Label
			for _, hash := range hashes {
				labels = append(labels, Label{Key: hash})
			}
			if r.Group != "" {
				labels = append(labels, Label{Key: groupKey, Value: r.Group})
			}
			all = append(all, labels)
		}
	}
	selectors := NewSelectors(all)

	return func(session *pb.Session) bool {
		hashed := map[string]string{groupKey: session.GetGroup()}
		for key, value := range session.GetLabels() {
			hashed[Label{Key: key, Value: value}.hash()] = ""
		}
		return len(selectors.Matching(hashed)) > 0
	}
}
