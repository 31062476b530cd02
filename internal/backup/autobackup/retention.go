// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"slices"
	"time"

	"github.com/hastate/hastate/internal/backup/backupstore"
)

// abandonedAfter is the age at which no leader can still be writing a backup, beyond the timeout.
const abandonedAfter = time.Hour

// expired picks what retention removes from the backups of one cluster, newest first. checked names
// the one that was just read back. It and all newer good ones stay, so concurrent leaders cannot
// remove the newest between them.
func (p *Plan) expired(list []backupstore.Backup, checked string, now time.Time) (remove []backupstore.Backup) {
	older := false
	kept := 0
	interim := p.interim(list)
	for _, b := range list {
		var drop bool
		switch b.Status {
		case backupstore.Good:
			drop = older && interim[b.Name]
			if drop {
				break
			}
			// The leader that wrote a newer backup may have listed this one as incomplete, and then
			// removes it.
			atRisk := b.Name == checked && kept > 0
			if !atRisk {
				kept++
			}
			// Age counts from when a backup last matched the state: a restore to any time within
			// MaxAge may need it.
			drop = older && (p.Keep > 0 && kept > p.Keep || p.MaxAge > 0 && now.Sub(b.Current) > p.MaxAge)
		case backupstore.Incomplete:
			drop = older || now.Sub(b.Created) > p.Timeout+abandonedAfter
		case backupstore.Corrupt:
			drop = older
		case backupstore.Unverified: // put there by hand
		}
		if drop {
			remove = append(remove, b)
		}
		older = older || b.Name == checked && b.Status == backupstore.Good
	}
	return remove
}

// interim names the backups that go first when there are more than Keep: those that an event added
// between two scheduled ones. Otherwise a series of purges would replace the whole history.
func (p *Plan) interim(list []backupstore.Backup) map[string]bool {
	good := slices.DeleteFunc(slices.Clone(list), func(b backupstore.Backup) bool {
		return b.Status != backupstore.Good
	})
	names := map[string]bool{}
	for i := len(good) - 2; i > 0 && p.Keep > 0 && len(good)-len(names) > p.Keep; i-- {
		b := good[i]
		before := good[i+1]
		if milestoneOf(b) != milestoneOf(before) && b.Created.Before(p.next(before.Current)) {
			names[b.Name] = true
		}
	}
	return names
}
