// SPDX-License-Identifier: Apache-2.0

package node

import (
	"log/slog"

	"github.com/hastate/hastate/internal/storage/datadir"
	"github.com/hastate/hastate/internal/storage/logstore"
)

// Migrated is the result of MigrateLog: the kinds From and To, and the Entries from First to Last.
type Migrated = logstore.Migrated

// MigrateLog rewrites the log of a data directory as another kind. The node must not be running.
// A crash in the middle loses nothing: call it again.
func MigrateLog(dir string, to LogStoreKind, logger *slog.Logger) (Migrated, error) {
	return datadir.MigrateLog(dir, to, logger)
}
