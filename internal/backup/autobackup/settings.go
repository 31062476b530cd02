// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/hastate/hastate/internal/backup/backupstore"
	"github.com/hastate/hastate/internal/base/input"
)

// Defaults of Settings.
const (
	DefaultEvery   = "1h"
	DefaultKeep    = 24
	DefaultTimeout = 30 * time.Minute
)

// Settings are what the operator configures; see node.BackupConfig.
type Settings struct {
	To         string
	Every      string
	Keep       int
	MaxAge     time.Duration
	Timeout    time.Duration
	Recipients []string
}

// Plan is validated Settings.
type Plan struct {
	Settings
	store *backupstore.Store
	// next returns the first scheduled time after t.
	next func(t time.Time) time.Time
}

// NewPlan validates settings without contacting the store. s3 has the connection settings. The plan is nil if backups are off.
func NewPlan(s Settings, s3 backupstore.Config, dataDir string) (*Plan, error) {
	switch {
	case s.To == "" && (s.Every != "" || s.Keep != 0 || s.MaxAge != 0 || s.Timeout != 0 || len(s.Recipients) > 0):
		return nil, errors.New("backup options are set, but no backup would be taken: add --backup-to")
	case s.To == "":
		return nil, nil //nolint:nilnil // backups are off
	case s.Keep < 0 || s.MaxAge < 0 || s.Timeout < 0:
		return nil, errors.New("--backup-keep, --backup-max-age and --backup-timeout must not be negative")
	}
	if s.Keep == 0 && s.MaxAge == 0 {
		s.Keep = DefaultKeep
	}
	s.Timeout = cmp.Or(s.Timeout, DefaultTimeout)
	next, err := parseSchedule(cmp.Or(strings.TrimSpace(s.Every), DefaultEvery))
	if err != nil {
		return nil, fmt.Errorf("backup schedule %q: %w", s.Every, err)
	}
	s3.Location, s3.Recipients = s.To, s.Recipients
	store, err := backupstore.Open(s3)
	if err != nil {
		return nil, err
	}
	if rel, err := filepath.Rel(resolve(dataDir), resolve(s.To)); err == nil && filepath.IsLocal(rel) && !backupstore.IsS3(s.To) {
		return nil, fmt.Errorf("backup directory %s is inside the data directory and would be lost with it: choose another", s.To)
	}
	return &Plan{Settings: s, store: store, next: next}, nil
}

// resolve makes a path absolute and follows symbolic links, as far as the path exists.
func resolve(path string) string {
	if abs, err := filepath.Abs(path); err == nil {
		path = abs
	}
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	if parent := filepath.Dir(path); parent != path {
		return filepath.Join(resolve(parent), filepath.Base(path))
	}
	return path
}

// parseSchedule accepts a duration or a cron expression. Durations are aligned to the clock, so all nodes compute the same times.
func parseSchedule(text string) (func(time.Time) time.Time, error) {
	if every, err := input.Duration(strings.TrimPrefix(text, "@every ")); err == nil {
		if every < time.Second {
			return nil, errors.New("the interval must be at least 1s")
		}
		return func(t time.Time) time.Time { return t.Truncate(every).Add(every) }, nil
	}
	if !strings.HasPrefix(text, "CRON_TZ=") && !strings.HasPrefix(text, "TZ=") {
		text = "CRON_TZ=UTC " + text
	}
	schedule, err := cron.ParseStandard(text + " ") // it panics on a time zone that no space follows
	if err != nil {
		return nil, fmt.Errorf(`use a duration such as 1h or a cron expression such as "0 3 * * *": %w`, err)
	}
	if schedule.Next(time.Now()).IsZero() {
		return nil, errors.New("it matches no date")
	}
	return schedule.Next, nil
}
