// SPDX-License-Identifier: Apache-2.0

package state

import (
	"math"
	"strings"
	"unicode"
	"unicode/utf8"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Limits of the audit trail.
const (
	// MaxAuditEntries is how many entries are kept; older ones are dropped.
	MaxAuditEntries = 10_000
	// MaxAuditBatch is the most entries that one command may append.
	MaxAuditBatch = 256
	// MaxAuditFieldBytes is the length to which each text of an entry is truncated.
	MaxAuditFieldBytes = 256
)

// LastAuditKey is the key in TableCluster of the newest entry's number.
const LastAuditKey = "last-audit"

// AuditKey sorts audit entries newest first.
func AuditKey(number uint64) string { return NumberKey("audit", math.MaxUint64-number) }

func (s *State) appendAudit(e Env, entries []*pb.AuditEntry) *pb.Result {
	if len(entries) > MaxAuditBatch {
		return overLimit("audit entries in one command", MaxAuditBatch, uint64(len(entries)))
	}
	last, _ := s.get(TableCluster, LastAuditKey).(*pb.ClusterRecord)
	AuditRecords(last.GetLastAudit(), e.Wall, entries, func(key string, rec *pb.ClusterRecord) {
		if rec == nil {
			s.del(TableCluster, key)
		} else {
			s.put(TableCluster, key, rec)
		}
	})
	return ok()
}

// AuditRecords calls set with the changes to TableCluster that append entries after the one with
// this number. A nil record is a deletion.
func AuditRecords(number uint64, wall int64, entries []*pb.AuditEntry, set func(key string, rec *pb.ClusterRecord)) {
	for _, in := range entries {
		number++
		entry := &pb.AuditEntry{
			Number:  number,
			UnixMs:  in.GetUnixMs(),
			Who:     auditText(in.GetWho()),
			Role:    auditText(in.GetRole()),
			From:    auditText(in.GetFrom()),
			Node:    auditText(in.GetNode()),
			Action:  auditText(in.GetAction()),
			Target:  auditText(in.GetTarget()),
			Outcome: auditText(in.GetOutcome()),
		}
		if entry.GetUnixMs() == 0 {
			entry.UnixMs = wall
		}
		set(AuditKey(number), &pb.ClusterRecord{Kind: &pb.ClusterRecord_Audit{Audit: entry}})
		if number > MaxAuditEntries {
			set(AuditKey(number-MaxAuditEntries), nil)
		}
	}
	set(LastAuditKey, &pb.ClusterRecord{Kind: &pb.ClusterRecord_LastAudit{LastAudit: number}})
}

// auditText truncates text and replaces control characters. Refusing such text would let
// a caller keep a request out of the audit trail.
func auditText(text string) string {
	var b strings.Builder
	for _, r := range text {
		if unicode.IsControl(r) {
			r = utf8.RuneError
		}
		if b.Len()+utf8.RuneLen(r) > MaxAuditFieldBytes {
			break
		}
		b.WriteRune(r)
	}
	return b.String()
}
