// SPDX-License-Identifier: Apache-2.0

package state

import (
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/hastate/hastate/internal/state/feature"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// addedAtLevel lists every field and enum value of the log that level 1 does not have,
// without the package name, under the level that a cluster needs for it.
var addedAtLevel = [feature.Highest + 1][]string{
	// The commands that leave level 1 must be allowed there. Their proposers check the members.
	feature.Level1: {
		"Command.raise_feature_level", "RaiseFeatureLevel.level", "InitCluster.feature_level",
		"InitCluster.enforce_roles",
	},
	feature.Level2: {
		"GroupPolicy.off_site_failover", "Member.replaces",
		"Command.set_auth_enforced", "SetAuthEnforced.enforced",
		"Command.revoke_certificate", "RevokeCertificate.certificate",
		"Command.unrevoke_certificate", "UnrevokeCertificate.id",
		"RevokedCertificate.id", "RevokedCertificate.name", "RevokedCertificate.revoked_by",
		"RevokedCertificate.revoked_unix_ms",
		"Command.append_audit", "AppendAudit.entries",
		"AuditEntry.number", "AuditEntry.unix_ms", "AuditEntry.who", "AuditEntry.role", "AuditEntry.from",
		"AuditEntry.node",
		"AuditEntry.action", "AuditEntry.target", "AuditEntry.outcome",
		"Command.erase_deleted",
		"Command.set_drill", "ClusterSettings.drill",
		"Drill.id", "Drill.group", "Drill.fault", "Drill.node_id", "Drill.epoch", "Drill.done", "Drill.failure",
		"Drill.takeover_ms", "Drill.recovery_ms",
		"DRILL_FAULT_UNSPECIFIED", "DRILL_FAULT_SWITCHOVER", "DRILL_FAULT_KILL_SERVER", "DRILL_FAULT_ISOLATE_NODE",
		"ArchiveHeader.feature_level",
		"Command.recover", "Recover.groups", "Recover.epoch", "Recover.revision_leap",
		"ClusterSettings.feature_level", "ClusterSettings.auth_enforced", "ClusterSettings.revoked",
		"ClusterSettings.erase_before",
		"ClusterRecord.settings", "ClusterRecord.audit", "ClusterRecord.last_audit",
		"Command.report_expiry", "ReportExpiry.group", "ReportExpiry.if_last_renew",
		"ClusterRecord.availability_cursor", "AvailabilityCursor.since_unix_ms", "AvailabilityCursor.seen_unix_ms",
		"AvailabilityCursor.cause",
		"AvailabilityCursor.resumed_unix_ms", "AvailabilityCursor.epoch", "AvailabilityCursor.recent",
		"AvailabilityCursor.older",
		"ClusterRecord.availability_span", "AvailabilitySpan.start_unix_ms", "AvailabilitySpan.end_unix_ms",
		"AvailabilitySpan.up_ms",
		"AvailabilitySpan.down", "AvailabilitySpan.merged", "CauseTotal.cause", "CauseTotal.planned",
		"CauseTotal.outages", "CauseTotal.down_ms",
		"OUTAGE_CAUSE_UNSPECIFIED", "OUTAGE_CAUSE_NODE_LOST", "OUTAGE_CAUSE_SERVER_FAILED", "OUTAGE_CAUSE_NO_QUORUM",
		"OUTAGE_CAUSE_FORCED_FAILOVER",
		"OUTAGE_CAUSE_SWITCHOVER", "OUTAGE_CAUSE_SHUTDOWN", "OUTAGE_CAUSE_DRILL", "OUTAGE_CAUSE_RESTORE",
	},
	feature.Level3: {
		"ClusterSettings.ancestors", "Ancestor.cluster_id", "Ancestor.index", "Ancestor.created_unix_ms",
		"Ancestor.named_index",
		"ArchiveHeader.summary", "BackupSummary.sessions", "BackupSummary.groups", "BackupSummary.ancestors",
		"BackupSummary.purge_index", "BackupSummary.revoked",
		"Grant.cluster_fault", "RenewBatch.Item.after_failsafe", "RenewBatch.Item.paused_ms",
		"RenewBatch.Item.resumed_ago_ms", "AvailabilityCursor.paused_ms",
		"Grant.evidence", "Release.evidence", "Handover.evidence", "ReportExpiry.evidence",
		"LossEvidence.served_ago_ms", "LossEvidence.paused_ms", "LossEvidence.resumed_ago_ms",
		"LossEvidence.no_quorum_ago_ms",
		"Command.report_requests", "ReportRequests.group", "ReportRequests.batch", "ReportRequests.counts",
		"ReportRequests.node_id",
		"ReportRequests.in_flight", "ReportRequests.process", "ReportRequests.unix_ms", "Grant.leader_age_ms",
		"Grant.holder_survived",
		"RequestCounts.served", "RequestCounts.saved", "RequestCounts.failed", "RequestCounts.server_errors",
		"ClusterRecord.request_period", "RequestPeriod.start_unix_ms", "RequestPeriod.end_unix_ms",
		"RequestPeriod.counts",
		"ClusterRecord.request_batches", "RequestBatches.last",
		"Command.report_service", "ReportService.group", "ReportService.epoch", "ReportService.cause",
		"ReportService.ago_ms",
		"OUTAGE_CAUSE_REQUESTS_FAILING", "OUTAGE_CAUSE_UNREACHABLE",
	},
	feature.Level4: {
		"Instance.code", "Instance.spare_state",
	},
	feature.Level5: {
		"AppendRequest.labels", "AppendRequest.LabelsEntry.key", "AppendRequest.LabelsEntry.value",
		"GroupPolicy.session_quota_bytes",
	},
}

// RequiredLevel returns the feature level that a cluster needs before cmd may be appended to its
// log, and the name of the field or enum value that needs it (empty at feature.Level1).
func RequiredLevel(cmd *pb.Command) (level uint32, field string) {
	if sessions := cmd.GetSessions(); sessions != nil {
		return sessionsLevel(sessions)
	}
	need := requirement{level: feature.Level1}
	need.message(cmd.ProtoReflect())
	return need.level, need.field
}

// sessionsLevel is RequiredLevel without reflection, because session writes are the hot path. A test
// checks that it knows all their new fields.
func sessionsLevel(sessions *pb.SessionOps) (level uint32, field string) {
	for _, op := range sessions.GetOps() {
		if len(op.GetAppend().GetLabels()) > 0 {
			return feature.Level5, "setting labels in an append"
		}
	}
	return feature.Level1, ""
}

// requirement is the highest level found so far in a command.
type requirement struct {
	level uint32
	field string
}

// shortName is the name of a field or enum value in addedAtLevel.
func shortName(d protoreflect.Descriptor) string {
	return string(d.FullName()[len(d.ParentFile().Package())+1:])
}

func (r *requirement) add(d protoreflect.Descriptor) {
	for level := r.level + 1; level <= feature.Highest; level++ {
		if slices.Contains(addedAtLevel[level], shortName(d)) {
			r.level = level
			r.field = string(d.Name())
		}
	}
}

func (r *requirement) message(m protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		r.add(f)
		switch {
		case f.IsMap():
			v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
				r.value(f.MapValue(), v)
				return true
			})
		case f.IsList():
			for i := range v.List().Len() {
				r.value(f, v.List().Get(i))
			}
		default:
			r.value(f, v)
		}
		return true
	})
}

func (r *requirement) value(f protoreflect.FieldDescriptor, v protoreflect.Value) {
	switch {
	case f.Message() != nil:
		r.message(v.Message())
	case f.Enum() != nil:
		if value := f.Enum().Values().ByNumber(v.Enum()); value != nil {
			r.add(value)
		}
	}
}
