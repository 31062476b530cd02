// SPDX-License-Identifier: Apache-2.0

package state

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// checksumBytes is the length of the checksum that the state file appends to a record.
const checksumBytes = 4

// EncodeRecord is the stored form of a record. Equal records give equal bytes:
// the state hash is made of them.
func EncodeRecord(rec proto.Message) ([]byte, error) {
	return appendRecord(make([]byte, 0, proto.Size(rec)+checksumBytes), rec)
}

// appendRecord is EncodeRecord at the end of b.
func appendRecord(b []byte, rec proto.Message) ([]byte, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(b, rec)
	if err != nil {
		return nil, fmt.Errorf("encode record: %w", err)
	}
	return b, nil
}

// DecodeRecord reads a record of a table.
func DecodeRecord(t Table, b []byte) (proto.Message, error) {
	var rec proto.Message
	switch t {
	case TableSessions:
		rec = &pb.Session{}
	case TableGroups:
		rec = &pb.Group{}
	case TableInstances:
		rec = &pb.Instance{}
	case TableHistory:
		rec = &pb.Transition{}
	case TableModels:
		rec = &pb.ModelVersion{}
	case TableAliases:
		rec = &pb.ModelAlias{}
	case TableMembers:
		rec = &pb.Member{}
	case TableRollouts:
		rec = &pb.Rollout{}
	case TableCluster:
		rec = &pb.ClusterRecord{}
	default:
		return nil, fmt.Errorf("decode record: no table %d", t)
	}
	if err := proto.Unmarshal(b, rec); err != nil {
		return nil, fmt.Errorf("decode record of table %d: %w", t, err)
	}
	return rec, nil
}
