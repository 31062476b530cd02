// SPDX-License-Identifier: Apache-2.0

package autobackup

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // for CRON_TZ in images without zone files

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

// NewPlan validates settings without contacting the store. s3 has the connection settings. The plan
// is nil if backups are off.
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
	s3.Location = s.To
	s3.Recipients = s.Recipients
	store, err := backupstore.Open(s3)
	if err != nil {
		return nil, err
	}
	s.To = store.String()
	if store.Whole().String() != s.To {
		return nil, errors.New("--backup-to names a single backup: give its directory or prefix")
	}
	rel, err := filepath.Rel(backupstore.Resolve(dataDir), backupstore.Resolve(s.To))
	if err == nil && filepath.IsLocal(rel) && !backupstore.IsS3(s.To) {
		return nil, fmt.Errorf(
			"backup directory %s is inside the data directory and would be lost with it: choose another",
			s.To,
		)
	}
	return &Plan{Settings: s, store: store, next: next}, nil
}

// parseSchedule accepts a duration or a cron expression. Durations are aligned to the clock, so all
// nodes compute the same times.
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
	fields := strings.Fields(text)
	last := strings.ToLower(fields[len(fields)-1])
	if slices.Contains([]string{"hourly", "daily", "weekly", "monthly", "yearly"}, last) {
		fields[len(fields)-1] = "@" + last
	} else if len(fields) == 6 {
		fields[5] = sundayAsZero(last)
	}
	// It panics on a time zone that no space follows.
	schedule, err := cron.ParseStandard(strings.Join(fields, " ") + " ")
	if err != nil {
		return nil, fmt.Errorf(
			`use a duration such as 1h, a word such as daily, or a cron expression such as "0 3 * * *": %w`,
			err,
		)
	}
	if schedule.Next(time.Now()).IsZero() {
		return nil, errors.New("it matches no date")
	}
	return schedule.Next, nil
}

var rangeToSeven = regexp.MustCompile(`^(?:([0-7])-)?7(?:/([1-7]))?$`)

// sundayAsZero rewrites a weekday field in which 7 is Sunday, as in crontab. The parser knows only 0.
func sundayAsZero(field string) string {
	var days []string
	for item := range strings.SplitSeq(field, ",") {
		m := rangeToSeven.FindStringSubmatch(item)
		if m == nil {
			days = append(days, item)
			continue
		}
		first := int(cmp.Or(m[1], "7")[0] - '0')
		step := int(cmp.Or(m[2], "1")[0] - '0')
		for day := first; day <= 7; day += step {
			days = append(days, strconv.Itoa(day%7))
		}
	}
	return strings.Join(days, ",")
}
