// SPDX-License-Identifier: Apache-2.0

// Package baseline stores what a model server has shown while it was healthy, so that its node still
// knows after a restart. The file is only a cache: if it is missing or damaged, the server is measured
// again.
package baseline

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/health/tracker"
)

// Keeper is an instance that can store its baseline.
type Keeper interface {
	// KeepBaseline must precede Watch. setup describes how the server runs now, such as its command.
	KeepBaseline(path string, setup func() string)
}

// Key says what a baseline is valid for.
type Key struct {
	// Model is the model's name. A canary that fits one version of it fits the others.
	Model string
	// Setup is everything else that determines its speed.
	Setup string
}

// digest hides the setup, because a command may contain a secret.
func (k Key) digest() string {
	sum := sha256.Sum256([]byte(k.Setup))
	return hex.EncodeToString(sum[:16])
}

// Record is the content of a file. The zero value knows nothing.
type Record struct {
	Model        string        `json:"model"`
	CanaryPassed bool          `json:"canary_passed"`
	Setup        string        `json:"setup"`
	TokenTime    time.Duration `json:"token_time_ns"`
}

// New returns the record of a baseline.
func New(key Key, known tracker.Baseline) Record {
	return Record{Model: key.Model, CanaryPassed: known.CanaryPassed, Setup: key.digest(), TokenTime: known.TokenTime}
}

// For returns the part of the record that holds for a key.
func (r Record) For(key Key) tracker.Baseline {
	if r.Model != key.Model {
		return tracker.Baseline{}
	}
	known := tracker.Baseline{CanaryPassed: r.CanaryPassed}
	if r.Setup == key.digest() {
		known.TokenTime = max(r.TokenTime, 0)
	}
	return known
}

// Read returns the record in a file, or the zero value if that cannot be read.
func Read(path string) Record {
	var record Record
	data, err := os.ReadFile(path) //nolint:gosec // it is in the node's data directory
	if err != nil || json.Unmarshal(data, &record) != nil {
		return Record{}
	}
	return record
}

// Write replaces a file.
func Write(path string, record Record) error {
	data, err := json.Marshal(record)
	if err != nil {
		return fmt.Errorf("encode the baseline: %w", err)
	}
	return fsutil.WriteFile(path, append(data, '\n'))
}
