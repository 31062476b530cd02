# SPDX-License-Identifier: Apache-2.0
# The routes of the HTTP/JSON API. After a change, run `make proto`. A new service also needs a
# line in handler.go. A GET must change nothing. Released routes stay as they are.
type: google.api.Service
config_version: 3
http:
  rules:
    - {selector: hastate.v1.ClusterService.Status, get: "/v1/status"}
    - {selector: hastate.v1.ClusterService.ListMembers, get: "/v1/members"}
    - {selector: hastate.v1.ClusterService.AddMember, post: "/v1/members", body: "*"}
    - {selector: hastate.v1.ClusterService.RemoveMember, delete: "/v1/members/{node_id}"}
    - {selector: hastate.v1.ClusterService.PromoteMember, post: "/v1/members/{node_id}/promote", body: "*"}
    - {selector: hastate.v1.ClusterService.DemoteMember, post: "/v1/members/{node_id}/demote", body: "*"}
    - {selector: hastate.v1.RepairService.RepairMember, post: "/v1/members/{node_id}/repair", body: "*"}
    - {selector: hastate.v1.ClusterService.TransferLeadership, post: "/v1/leader/transfer", body: "*"}
    - {selector: hastate.v1.FeatureService.UpgradeCluster, post: "/v1/upgrade", body: "*"}

    - {selector: hastate.v1.GroupService.ListGroups, get: "/v1/groups"}
    - {selector: hastate.v1.GroupService.Watch, get: "/v1/watch"}
    - {selector: hastate.v1.GroupService.GetGroup, get: "/v1/groups/{group}"}
    - {selector: hastate.v1.GroupService.Configure, post: "/v1/groups/{group}/configure", body: "*"}
    - {selector: hastate.v1.GroupService.DeleteGroup, delete: "/v1/groups/{group}"}
    - {selector: hastate.v1.GroupService.GetPrimary, get: "/v1/groups/{group}/primary"}
    - {selector: hastate.v1.GroupService.History, get: "/v1/groups/{group}/history"}
    - {selector: hastate.v1.AvailabilityService.GetAvailability, get: "/v1/groups/{group}/availability"}
    - {selector: hastate.v1.GroupService.Switchover, post: "/v1/groups/{group}/switchover", body: "*"}
    - {selector: hastate.v1.GroupService.CancelSwitchover, delete: "/v1/groups/{group}/switchover"}
    - {selector: hastate.v1.GroupService.Failover, post: "/v1/groups/{group}/failover", body: "*"}
    - {selector: hastate.v1.GroupService.Pause, post: "/v1/groups/{group}/pause", body: "*"}
    - {selector: hastate.v1.GroupService.Resume, post: "/v1/groups/{group}/resume", body: "*"}
    - {selector: hastate.v1.DrillService.StartDrill, post: "/v1/groups/{group}/drill", body: "*"}
    - {selector: hastate.v1.DrillService.GetDrill, get: "/v1/drill"}

    - {selector: hastate.v1.ModelService.ListModels, get: "/v1/models"}
    - {selector: hastate.v1.ModelService.Register, post: "/v1/models", body: "*"}
    - {selector: hastate.v1.ModelService.GetModel, get: "/v1/models/{name}"}
    - {selector: hastate.v1.ModelService.RetireModel, post: "/v1/models/{name}/versions/{version}/retire", body: "*"}
    - {selector: hastate.v1.ModelService.SetAlias, put: "/v1/models/{name}/aliases/{alias}", body: "*"}
    - {selector: hastate.v1.ModelService.DeleteAlias, delete: "/v1/models/{name}/aliases/{alias}"}
    - {selector: hastate.v1.ModelService.GetRollout, get: "/v1/groups/{group}/rollout"}
    - {selector: hastate.v1.ModelService.StartRollout, post: "/v1/groups/{group}/rollout", body: "*"}
    - {selector: hastate.v1.ModelService.SteerRollout, post: "/v1/groups/{group}/rollout/steer", body: "*"}

    - {selector: hastate.v1.SessionService.List, get: "/v1/groups/{group}/sessions"}
    - {selector: hastate.v1.SessionService.Find, get: "/v1/groups/{group}/find-sessions"}
    - {selector: hastate.v1.SessionService.Count, get: "/v1/groups/{group}/count-sessions"}
    - {selector: hastate.v1.SessionService.DeletePrefix, post: "/v1/groups/{group}/delete-sessions", body: "*"}
    - {selector: hastate.v1.SessionService.Get, get: "/v1/groups/{group}/sessions/{id}"}
    - {selector: hastate.v1.SessionService.Put, put: "/v1/groups/{session.group}/sessions/{session.id}", body: "*"}
    - {selector: hastate.v1.SessionService.Delete, delete: "/v1/groups/{group}/sessions/{id}"}
    - {selector: hastate.v1.SessionService.Append, post: "/v1/groups/{group}/sessions/{id}/append", body: "*"}
    - {selector: hastate.v1.SessionService.Touch, post: "/v1/groups/{group}/sessions/{id}/touch", body: "*"}
    - {selector: hastate.v1.SessionService.WatchSessions, get: "/v1/groups/{group}/watch-sessions"}
    - {selector: hastate.v1.SessionService.Batch, post: "/v1/sessions/batch", body: "*"}
    - {selector: hastate.v1.SessionService.OpenClient, post: "/v1/clients", body: "*"}
    - {selector: hastate.v1.SessionService.CloseClient, delete: "/v1/clients/{client}"}
    - {selector: hastate.v1.ErasureService.PurgeSessions, post: "/v1/groups/{group}/purge-sessions", body: "*"}
    - {selector: hastate.v1.ErasureService.GetErasure, get: "/v1/erasures/{index}"}

    - {selector: hastate.v1.BackupService.ListBackups, get: "/v1/backups"}
    - {selector: hastate.v1.BackupService.TakeBackup, post: "/v1/backups", body: "*"}
    - {selector: hastate.v1.BackupDeletionService.DeleteBackup, delete: "/v1/backups/{name}"}
    - {selector: hastate.v1.RecoveryService.PlanRecovery, get: "/v1/recovery"}
    - {selector: hastate.v1.RecoveryService.Recover, post: "/v1/recovery", body: "*"}

    - {selector: hastate.v1.AuthService.WhoAmI, get: "/v1/auth/whoami"}
    - {selector: hastate.v1.AuthService.Enforce, post: "/v1/auth/enforce", body: "*"}
    - {selector: hastate.v1.AuthService.ListRevoked, get: "/v1/auth/revoked"}
    - {selector: hastate.v1.AuthService.Revoke, post: "/v1/auth/revoked", body: "*"}
    - {selector: hastate.v1.AuthService.Unrevoke, delete: "/v1/auth/revoked/{certificate_id}"}
    - {selector: hastate.v1.AuditService.ListAudit, get: "/v1/audit"}
