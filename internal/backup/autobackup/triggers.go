// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/retry"
)

const (
	// triggerDelay lets an event's audit entry, and the events that follow at once, into the same
	// backup.
	triggerDelay = 250 * time.Millisecond
	// After triggerBurst backups for events, there is at most one per triggerInterval.
	triggerBurst, triggerInterval = 10, time.Minute
)

// Trigger asks for a backup soon. It does not block.
func (s *Scheduler) Trigger() { retry.Wake(s.triggered) }

// milestone is the second part of a fingerprint. Since it is in the store, a new leader notices an
// event that its predecessor did not back up.
func (s *Scheduler) milestone() string {
	value, _ := s.source.Milestone()
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(value)))
}

func milestoneOf(b backupstore.Backup) string {
	_, milestone, _ := strings.Cut(b.Fingerprint, "-")
	return milestone
}
