// SPDX-License-Identifier: Apache-2.0

package inference

import (
	"strings"
	"testing"
)

func TestRules_OwnPathsPassAsWritten(t *testing.T) {
	for pattern, paths := range map[string][]string{
		"/detect/":    {"/detect/", "/detect"},
		"/detect":     {"/detect/"},
		"/a;b/café":   {"/a;b/café"},
		"/my%20model": {"/my model"},
		"/files/*":    {"/files/my photo.txt", "/files/café.txt", "/files/100%", "/files/a;v=1", "/files/why?", "/files/a/"},
		"/ui/**":      {"/ui/", "/ui/file=/tmp//a b", `/ui/c:\x`, "/ui/a%2Fb", "/ui/./a", "/ui/a..b"},
		"/**":         {"/", "//a", "/a/../b", "/%2e%2e"},
	} {
		for _, path := range paths {
			if !mustParse(pattern).Matches("POST", path) {
				t.Errorf("%s does not match %q", pattern, path)
			}
		}
	}
}

// adminSpellings are paths that some server reads as /admin, or as /files/a/admin.
var adminSpellings = []string{
	"/admin",
	"/admin/",
	"//admin",
	"/./admin",
	"/admin;x",
	"/%61dmin",
	"/admin?",
	"/admin\x00.png",
	"/admin ",
	"/files/../admin",
	"/files/..;/admin",
	`/files/..\admin`,
	"/files/%2e%2e/admin",
	"/files/%252e%252e%252fadmin",
	"/files/．．/admin",
	"/files/.. /admin",
	"/files/a//../../admin",
	"/files/%" + strings.Repeat("25", 300) + "2e./admin",
}

func TestRules_NoSpellingLeavesAPattern(t *testing.T) {
	for _, path := range adminSpellings {
		if mustParse("/files/**", "/files/*", "/files/*/*").Matches("POST", path) {
			t.Errorf("%q passes", path)
		}
		if !mustParse("/admin").Denies("POST", path) {
			t.Errorf("%q is not denied", path)
		}
	}
	for _, path := range []string{"/files/", "/files/.", "/files/;x", "/files/a%2Fadmin", `/files/a\admin`} {
		if mustParse("/files/*").Matches("POST", path) {
			t.Errorf("%q passes as one segment", path)
		}
	}
	if mustParse("/models/*/run").Matches("POST", "/models/a?/run") {
		t.Error("a path passes that may end before its last segment")
	}
}
