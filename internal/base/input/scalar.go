// SPDX-License-Identifier: Apache-2.0

package input

import (
	"errors"
	"fmt"
	"math"
	"math/big"
	"regexp"
	"strings"
	"time"
)

var (
	errDuration = errors.New("expected a duration with a unit, such as 500ms, 30s, 2h or 7d")
	errSize     = errors.New("expected a size in bytes, such as 65536, 64MiB or 512MB")
	errInteger  = errors.New("expected a whole number")
	errBool     = errors.New("expected true or false")
	errRange    = errors.New("the number is out of range")

	spaceAtUnit = regexp.MustCompile(`\s*([a-zµ]+)\s*`)
	leadingDays = regexp.MustCompile(`^([+-]?)([0-9.]+)([dwy])([0-9.].*)?$`)
	sizeForm    = regexp.MustCompile(`^([0-9]+(?:\.[0-9]+)?)\s*(?:([kmgt])(i?))?(b?)$`)
	sha256Form  = regexp.MustCompile(`^sha256:[0-9a-f]{64}$`)
)

// Duration parses what time.ParseDuration does, and also days of 24 hours ("7d", "1d12h"), weeks
// ("2w"), years of 365 days ("1y") and spaces around units ("1h 30m").
func Duration(text string) (time.Duration, error) {
	text = spaceAtUnit.ReplaceAllString(strings.TrimSpace(text), "$1")
	var days time.Duration
	if m := leadingDays.FindStringSubmatch(text); m != nil {
		hours, err := time.ParseDuration(m[1] + m[2] + "h")
		if err != nil {
			return 0, errDuration
		}
		unit := map[string]int64{"d": 24, "w": 7 * 24, "y": 365 * 24}[m[3]]
		if int64(hours.Abs()) > math.MaxInt64/unit {
			return 0, errRange
		}
		// "0s" makes a unit mandatory in the rest.
		days = time.Duration(unit * int64(hours))
		text = m[1] + "0s" + m[4]
	}
	rest, err := time.ParseDuration(text)
	if err != nil {
		return 0, errDuration
	}
	if days != 0 && rest.Abs() > math.MaxInt64-days.Abs() {
		return 0, errRange
	}
	return days + rest, nil
}

// Size parses a number of bytes with an optional unit in any letter case. KB, MB, GB and TB are
// powers of 1000; KiB, MiB, GiB and TiB (or Ki, Mi, Gi and Ti) are powers of 1024. A unit of one
// letter is refused, because Docker and Kubernetes disagree on it.
func Size(text string) (int64, error) {
	m := sizeForm.FindStringSubmatch(strings.ToLower(strings.TrimSpace(text)))
	if m == nil {
		return 0, errSize
	}
	number := m[1]
	prefix := strings.ToUpper(m[2])
	binary := m[3] != ""
	size, ok := new(big.Rat).SetString(number)
	if !ok || prefix == "" && !size.IsInt() {
		return 0, errSize
	}
	if prefix != "" && !binary && m[4] == "" {
		return 0, fmt.Errorf(
			"the unit is ambiguous: write %[1]s%[2]siB (powers of 1024) or %[1]s%[2]sB (powers of 1000)",
			number, prefix,
		)
	}
	base := big.NewRat(1000, 1)
	if binary {
		base = big.NewRat(1024, 1)
	}
	if prefix != "" {
		for range strings.Index("KMGT", prefix) + 1 {
			size.Mul(size, base)
		}
	}
	whole := new(big.Int).Quo(size.Num(), size.Denom())
	if !whole.IsInt64() {
		return 0, errRange
	}
	return whole.Int64(), nil
}

// parseBool accepts the words of strconv.ParseBool and of YAML 1.1, in any letter case.
func parseBool(text string) (bool, error) {
	switch Keyword(text) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, errBool
}

// Keyword normalizes an enum value: lowercase, without surrounding space.
func Keyword(text string) string { return strings.ToLower(strings.TrimSpace(text)) }

// Digest returns a SHA-256 digest in the lowercase form that the cluster compares. Other text is
// returned unchanged.
func Digest(text string) string {
	if lower := Keyword(text); sha256Form.MatchString(lower) {
		return lower
	}
	return text
}
