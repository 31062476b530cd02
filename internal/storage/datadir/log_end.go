// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// LogEnd is the newest entry of the log as the node found it when it was started. The zero value is
// that of an empty log.
type LogEnd struct {
	index uint64
	// at is when its leader appended it, on that one's wall clock; zero: it does not say.
	at time.Time
}

func endOf(logs raft.LogStore) (LogEnd, error) {
	index, err := logs.LastIndex()
	if err != nil || index == 0 {
		return LogEnd{}, err
	}
	var entry raft.Log
	err = logs.GetLog(index, &entry)
	if errors.Is(err, raft.ErrLogNotFound) {
		return LogEnd{}, nil
	}
	if err != nil {
		return LogEnd{}, fmt.Errorf("read log entry %d: %w", index, err)
	}
	return LogEnd{index, entry.AppendedAt}, nil
}

// LoggedBy is by when an entry was in the log; zero: it came after the start of the node.
func (e LogEnd) LoggedBy(index uint64) time.Time {
	if index > e.index {
		return time.Time{}
	}
	return e.at
}
