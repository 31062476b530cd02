// SPDX-License-Identifier: Apache-2.0

package api

import (
	"bytes"

	"github.com/hastate/hastate/internal/api/rpc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/snapshot"
)

// auditedUpload keeps the start of an uploaded archive, to name the archive in the audit entry.
type auditedUpload struct {
	pb.ClusterService_RestoreSnapshotServer
	start []byte
}

// Recv implements pb.ClusterService_RestoreSnapshotServer.
func (u *auditedUpload) Recv() (*pb.RestoreSnapshotRequest, error) {
	msg, err := u.ClusterService_RestoreSnapshotServer.Recv()
	chunk := msg.GetChunk()
	u.start = append(u.start, chunk[:min(len(chunk), maxChunk-len(u.start))]...)
	return msg, err
}

// setTarget records which cluster and state the archive is from, if its header is readable.
func (u *auditedUpload) setTarget() {
	r, err := snapshot.NewReader(bytes.NewReader(u.start))
	if err != nil {
		return
	}
	h := r.Header()
	rpc.SetAuditTarget(u.Context(), &pb.ArchiveHeader{
		ClusterId:     h.GetClusterId(),
		Index:         h.GetIndex(),
		Revision:      h.GetRevision(),
		CreatedUnixMs: h.GetCreatedUnixMs(),
	})
}
