// SPDX-License-Identifier: Apache-2.0

package seglog

import (
	"fmt"
	"math"
	"slices"
)

// Recheck verifies every segment as Open would, also after a failure. Appends wait meanwhile.
func (l *Log) Recheck() error {
	l.writing.Lock()
	defer l.writing.Unlock()
	l.preparing.Lock()
	defer l.preparing.Unlock()
	trial := &Log{dir: l.dir, logger: l.logger, contents: newContents(), trial: true}
	err := trial.read(math.MaxInt64)
	for _, s := range slices.Concat(trial.segments, trial.spares) {
		_ = s.close() // only read
	}
	if err == nil && trial.contents.stored.Last() < l.Stored().Last() {
		return fmt.Errorf("%w: acknowledged entries after %d are missing", ErrDamaged, trial.contents.stored.Last())
	}
	return err
}
