// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/engine/tracker"
)

// This file stores what a model server has shown while it was healthy, so that its node still
// knows after a restart. The file is only a cache: if it is missing or damaged, the server is measured
// again.

// BaselineKeeper is an instance that can store its baseline.
type BaselineKeeper interface {
	// KeepBaseline must precede Watch. setup describes how the server runs now, such as its command.
	KeepBaseline(path string, setup func() string)
}

// BaselineKey says what a baseline is valid for.
type BaselineKey struct {
	// Model is the model's name. A canary that fits one version of it fits the others.
	Model string
	// Setup is everything else that determines its speed.
	Setup string
}

// digest hides the setup, because a command may contain a secret.
func (k BaselineKey) digest() string {
	sum := sha256.Sum256([]byte(k.Setup))
	return hex.EncodeToString(sum[:16])
}

// BaselineRecord is the content of a file. The zero value knows nothing.
type BaselineRecord struct {
	Model        string        `json:"model"`
	CanaryPassed bool          `json:"canary_passed"`
	Setup        string        `json:"setup"`
	TokenTime    time.Duration `json:"token_time_ns"`
	// LongestAnswered holds for any setup: it says more about the clients' requests than about the server.
	LongestAnswered time.Duration `json:"longest_answered_ns,omitempty"`
}

// NewBaselineKeeper returns the record of a baseline.
func NewBaselineKeeper(key BaselineKey, known tracker.Baseline) BaselineRecord {
	return BaselineRecord{
		Model:        key.Model,
		CanaryPassed: known.CanaryPassed,
		Setup:        key.digest(),
		TokenTime:    known.TokenTime,

		LongestAnswered: known.LongestAnswered,
	}
}

// For returns the part of the record that holds for a key.
func (r BaselineRecord) For(key BaselineKey) tracker.Baseline {
	if r.Model != key.Model {
		return tracker.Baseline{}
	}
	known := tracker.Baseline{CanaryPassed: r.CanaryPassed, LongestAnswered: max(r.LongestAnswered, 0)}
	if r.Setup == key.digest() {
		known.TokenTime = max(r.TokenTime, 0)
	}
	return known
}

// ReadBaseline returns the record in a file, or the zero value if that cannot be read.
func ReadBaseline(path string) BaselineRecord {
	var record BaselineRecord
	data, err := os.ReadFile(path) //nolint:gosec // it is in the node's data directory
	if err != nil || json.Unmarshal(data, &record) != nil {
		return BaselineRecord{}
	}
	return record
}

// WriteBaseline replaces a file.
func WriteBaseline(path string, record BaselineRecord) error {
	data, err := json.Marshal(record)
	if err != nil {
		return fmt.Errorf("encode the baseline: %w", err)
	}
	return fsutil.WriteFile(path, append(data, '\n'))
}
