// SPDX-License-Identifier: Apache-2.0

package kinds

import (
	"bytes"
	"strconv"
)

// SumMetric adds up the samples whose name starts with prefix and that have a label, or returns -1
// if there is none.
func SumMetric(metrics []byte, prefix, label string) float64 {
	total := -1.0
	for line := range bytes.Lines(metrics) {
		if !bytes.HasPrefix(line, []byte(prefix)) || !bytes.Contains(line, []byte(label)) {
			continue
		}
		value, err := strconv.ParseFloat(string(bytes.TrimSpace(line[bytes.LastIndexByte(line, ' ')+1:])), 64)
		if err == nil && value >= 0 { // a gauge may be NaN
			total = max(total, 0) + value
		}
	}
	return total
}
