// SPDX-License-Identifier: Apache-2.0

package node

import (
	"log/slog"

	"github.com/hastate/hastate/internal/datadir"
	"github.com/hastate/hastate/internal/logstore"
)

// MigrateLog rewrites the log of a data directory as another kind. The node must not be running.
// A crash in the middle loses nothing: call it again.
func MigrateLog(dir string, to logstore.Kind, logger *slog.Logger) (logstore.Migrated, error) {
	return datadir.MigrateLog(dir, to, logger)
}
