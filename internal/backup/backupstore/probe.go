// SPDX-License-Identifier: Apache-2.0

package backupstore

import (
	"bytes"
	"context"
	"io"
	"net/url"
	"time"

	"github.com/hastate/hastate/internal/base/retry"
)

// A probe is a temporary object through which a restore asks whether a cluster is still running.
// It goes through the store because a rehearsal may share nothing else with the original.
const (
	// ProbeInterval is how often a running cluster must call AnswerProbe.
	ProbeInterval = 2 * time.Second

	probeWait, probePoll, probeTimeout = 2 * ProbeInterval, 250 * time.Millisecond, 15 * time.Second
	probeQuestion, probeAnswer         = "running?\n", "running\n"
)

func probeName(clusterID string) string { return ".hastate-probe-" + url.PathEscape(clusterID) }

// Probe reports whether a cluster that backs up to this store is running. It takes a few seconds.
func (s *Store) Probe(ctx context.Context, clusterID string) (running bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := s.Prepare(); err != nil {
		return false, err
	}
	if err := s.objects.put(ctx, probeName(clusterID), bytes.NewReader([]byte(probeQuestion))); err != nil {
		return false, err
	}
	defer func() { _ = s.objects.remove(ctx, probeName(clusterID)) }() // the next probe overwrites a leftover
	var text string
	end := time.Now().Add(probeWait)
	for text != probeAnswer && time.Now().Before(end) {
		if err := retry.Sleep(ctx, probePoll); err != nil {
			return false, err
		}
		text, err = s.readProbe(ctx, clusterID)
	}
	return text == probeAnswer, err
}

// AnswerProbe reports whether it has answered a probe for a cluster.
func (s *Store) AnswerProbe(ctx context.Context, clusterID string) bool {
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	text, _ := s.readProbe(ctx, clusterID) // usually there is none, and backups report a failing store
	return text == probeQuestion &&
		s.objects.put(ctx, probeName(clusterID), bytes.NewReader([]byte(probeAnswer))) == nil
}

func (s *Store) readProbe(ctx context.Context, clusterID string) (string, error) {
	r, err := s.objects.get(ctx, probeName(clusterID))
	if err != nil {
		return "", err
	}
	defer func() { _ = r.Close() }() // only read from
	text, err := io.ReadAll(io.LimitReader(r, int64(len(probeQuestion))))
	return string(text), err
}
