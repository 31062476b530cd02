// SPDX-License-Identifier: Apache-2.0

package input

import (
	"strings"
	"testing"
	"time"
)

func TestDuration(t *testing.T) {
	const day = 24 * time.Hour
	for text, want := range map[string]time.Duration{
		"0":      0,
		"30s":    30 * time.Second,
		"-1s":    -time.Second,
		"7d":     7 * day,
		"1.5d":   36 * time.Hour,
		"1d12h":  36 * time.Hour,
		"-1d1h":  -25 * time.Hour,
		"1h 30m": 90 * time.Minute,
		" 5 s\r": 5 * time.Second,
		"0d":     0,
		"2µs":    2 * time.Microsecond,
	} {
		if got, err := Duration(text); got != want || err != nil {
			t.Errorf("Duration(%q) = %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "30", "d", "1d5", "1d0", "1M", "1,5s", "1 5s", "1d-1h", "200000d", "106751d24h"} {
		if got, err := Duration(text); err == nil {
			t.Errorf("Duration(%q) = %v, want an error", text, got)
		}
	}
}

func TestSize(t *testing.T) {
	for text, want := range map[string]int64{
		"0":      0,
		"100B":   100,
		"64MiB":  64 << 20,
		"512MB":  512e6,
		"512 mb": 512e6,
		"1.5GiB": 3 << 29,
		"64Ki":   64 << 10,
		"1kB":    1000,
		"2TiB":   2 << 40,
	} {
		if got, err := Size(text); got != want || err != nil {
			t.Errorf("Size(%q) = %v, %v, want %v", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"":           "expected a size",
		"MiB":        "expected a size",
		"1,5GB":      "expected a size",
		"-1MB":       "expected a size",
		"1.5":        "expected a size",
		"64m":        "write 64MiB (powers of 1024) or 64MB",
		"9999999TiB": "out of range",
	} {
		if _, err := Size(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Size(%q): %v, want %q", text, err, want)
		}
	}
}

func TestKeyword(t *testing.T) {
	for text, want := range map[string]string{"GRPC-health": "grpc-health", " Other\r": "other", "": ""} {
		if got := Keyword(text); got != want {
			t.Errorf("Keyword(%q) = %q, want %q", text, got, want)
		}
	}
}

func TestDigest(t *testing.T) {
	lower := "sha256:" + strings.Repeat("ab", 32)
	for text, want := range map[string]string{strings.ToUpper(lower): lower, lower: lower, "My Label": "My Label"} {
		if got := Digest(text); got != want {
			t.Errorf("Digest(%q) = %q, want %q", text, got, want)
		}
	}
}
