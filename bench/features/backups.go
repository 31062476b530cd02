// SPDX-License-Identifier: Apache-2.0

package features

import (
	"fmt"
	"net/http"
	"os"
)

func (r *run) backups() {
	identity := "--backup-identity-file=" + r.path(fleetDir, "backup-identity")
	archive := r.path("state.hasnap")
	r.prepare(inProcess(r.writeSessions))

	r.repeat("Take a backup", viaHTTP, r.http("location", http.MethodPost, "/backups", object{}))
	r.repeat("Take a backup", viaHactl, r.hactl("read back", "backup", "now"))
	r.repeat("List backups", viaHTTP, r.http("hastate-", http.MethodGet, "/backups", nil))
	r.repeat("List backups", viaHactl, r.hactl("good", "backup", "list"))
	r.repeat("List backups", viaDashboard, r.panel("iB", "backups"))
	r.repeat("Verify a backup", viaHactl, r.hactl("ok", "backup", "verify", identity))
	r.once("Restore a backup", viaHactl, r.hactl("restored", "backup", "restore", identity, "--yes"))

	r.once("Save an archive", viaHactl, r.hactl("saved", "snapshot", "save", archive))
	r.repeat("Inspect an archive", viaHactl, r.hactl("REVISION", "snapshot", "inspect", archive))
	r.once("Restore an archive", viaHactl, r.hactl("restored", "snapshot", "restore", archive, "--yes"))
	r.prepare(inProcess(func() error { return os.Remove(archive) }))

	purged := fmt.Sprintf("%d deleted; erased", r.size.Sessions/tenants)
	r.once("Purge a label", viaHactl, r.hactlSession(purged, "purge", "--label", "tenant=7", "--wait"))
	r.prepare(r.hactlSession("deleted", "delete", "--prefix", prefix, "--yes"))
}
