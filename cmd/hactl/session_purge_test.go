// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"testing"
)

func TestParseSelector(t *testing.T) {
	for _, c := range []struct{ values, want []string }{
		{[]string{"user=42", "tenant=a"}, []string{"user=42", "tenant=a"}},
		{[]string{"user=42,tenant=a"}, []string{"tenant=a", "user=42"}},
		{[]string{"name=Doe, J"}, []string{"name=Doe, J"}},
		{[]string{"user=YQ=="}, []string{"user=YQ=="}},
	} {
		if got, err := parseSelector(c.values); err != nil || !slices.Equal(got, c.want) {
			t.Errorf("%q: got %q, %v; want %q", c.values, got, err, c.want)
		}
	}
	for _, values := range [][]string{nil, {""}, {"user"}, {"user=1", "user=2"}, {"user=1,user=2"}} {
		if got, err := parseSelector(values); exitCode(err) != exitUsage {
			t.Errorf("%q: got %q, %v; want a usage error", values, got, err)
		}
	}
}
