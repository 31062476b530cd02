// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestRunHelp_Groups(t *testing.T) {
	_, help, _ := hanode("run", "--help")
	var listed []string
	count := map[string]int{}
	for _, m := range regexp.MustCompile(`(?m)^  (?:-\w,|   ) --(\S+)`).FindAllStringSubmatch(help, -1) {
		listed = append(listed, m[1])
		count[m[1]]++
	}
	if !strings.HasPrefix(strings.Join(listed, " "), "config node-id data-dir listen join") ||
		!strings.Contains(help, "\nBackup and restore:\n      --backup-") {
		t.Errorf("the flags are not in groups:\n%s", help)
	}
	newRunCommand().Flags().VisitAll(func(f *pflag.Flag) {
		if !f.Hidden && count[f.Name] != 1 {
			t.Errorf("--%s is listed %d times", f.Name, count[f.Name])
		}
	})
}
