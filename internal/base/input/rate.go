// SPDX-License-Identifier: Apache-2.0

package input

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

var periods = map[string]time.Duration{
	"s":      time.Second,
	"sec":    time.Second,
	"second": time.Second,
	"m":      time.Minute,
	"min":    time.Minute,
	"minute": time.Minute,
	"h":      time.Hour,
	"hour":   time.Hour,
	"d":      24 * time.Hour,
	"day":    24 * time.Hour,
}

// Rate reads a rate such as 100/s, 5/day or 20/10m.
func Rate(text string) (count int, period time.Duration, err error) {
	number, unit, _ := strings.Cut(strings.ToLower(text), "/")
	count, err = strconv.Atoi(strings.TrimSpace(number))
	period, named := periods[strings.TrimSpace(unit)]
	if !named && err == nil {
		period, err = time.ParseDuration(strings.TrimSpace(unit))
	}
	if err != nil || count <= 0 || period <= 0 {
		return 0, 0, fmt.Errorf(
			"invalid rate %q: write a positive count and a period, such as 100/s, 30/min, 5/day or 20/10m",
			text,
		)
	}
	return count, period, nil
}
