// SPDX-License-Identifier: Apache-2.0

package main

import (
	"slices"
	"strings"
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

func TestReadSelectorFile(t *testing.T) {
	read := func(text string) (selectors []string, err error) {
		all, err := (&app{in: strings.NewReader(text)}).readSelectors(selectorFlags{files: []string{"-"}})
		for _, selector := range all {
			selectors = append(selectors, strings.Join(selector.GetSelector(), "&"))
		}
		return selectors, err
	}
	got, err := read("\ufeff# requests\r\nuser=1 \r\n\r\nuser=YQ==,tenant=a\r\nname=Jane Doe")
	if want := []string{"user=1", "tenant=a&user=YQ==", "name=Jane Doe"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
	for _, line := range []string{
		"42", "user=", "user = 2", "user=2, tenant=a", `user="2"`, "user=2 # Ann", "user=2,", "user=2;", "user=2\ruser=3",
		"user=2,user=3", "user=Jos\xe9", "user=2 user=3", "user=2 tenant=a",
		"user=2&tenant=a", "\ufeffuser=2",
	} {
		if got, err := read("user=1\n" + line); exitCode(err) != exitUsage || !strings.Contains(err.Error(), "line 2") {
			t.Errorf("%q: got %q, %v", line, got, err)
		}
	}
	if got, err := read("\n"); exitCode(err) != exitUsage {
		t.Errorf("an empty file: got %q, %v", got, err)
	}
}
