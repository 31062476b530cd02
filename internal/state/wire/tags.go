// SPDX-License-Identifier: Apache-2.0

package wire

// The fields that are known here, as proto/hastate/v1 numbers them.
const (
	// pb.Entry
	entryWall     = 1<<3 | varint
	entryCommands = 2<<3 | delimited

	// pb.Command
	commandRequest  = 1<<3 | delimited
	commandSessions = 10<<3 | delimited

	// pb.RequestId
	requestClient     = 1<<3 | varint
	requestSeq        = 2<<3 | varint
	requestAckedBelow = 3<<3 | varint

	// pb.SessionOps
	sessionsOps = 1<<3 | delimited

	// pb.SessionOp
	opPut    = 1<<3 | delimited
	opAppend = 2<<3 | delimited

	// pb.PutRequest
	putSession    = 2<<3 | delimited
	putIfRevision = 3<<3 | varint
	putIfAbsent   = 4<<3 | varint

	// pb.AppendRequest
	appendGroup      = 2<<3 | delimited
	appendID         = 3<<3 | delimited
	appendOffset     = 4<<3 | varint
	appendData       = 5<<3 | delimited
	appendEpoch      = 6<<3 | varint
	appendTrimBefore = 7<<3 | varint
	appendOwner      = 8<<3 | delimited
	appendTTL        = 9<<3 | varint

	// pb.Session
	sessionGroup          = 1<<3 | delimited
	sessionID             = 2<<3 | delimited
	sessionOwner          = 3<<3 | delimited
	sessionValue          = 4<<3 | delimited
	sessionBaseOffset     = 5<<3 | varint
	sessionModelDigest    = 6<<3 | delimited
	sessionAdapter        = 7<<3 | delimited
	sessionEpoch          = 10<<3 | varint
	sessionTTL            = 11<<3 | varint
	sessionRevision       = 12<<3 | varint
	sessionCreateRevision = 13<<3 | varint
	sessionWrittenAge     = 14<<3 | varint

	// pb.PipelineRequest
	pipelineItems = 1<<3 | delimited

	// pb.PipelineItem
	itemID      = 1<<3 | varint
	itemRequest = 2<<3 | delimited
	itemOps     = 3<<3 | delimited
)
