// SPDX-License-Identifier: Apache-2.0

package container

import (
	"strings"
	"testing"
)

func TestHostPath(t *testing.T) {
	run, err := Parse(strings.Fields("docker run -v /srv/models:/models:ro -v cache:/models/cache " +
		"--mount type=bind,src=/srv/one.gguf,dst=/one.gguf image"))
	if err != nil {
		t.Fatal(err)
	}
	for inside, want := range map[string]string{
		"/models/chat":       "/srv/models/chat",
		"/one.gguf":          "/srv/one.gguf",
		"/models/cache/chat": "",
		"/models2/chat":      "",
		"org/chat":           "",
	} {
		if got := run.HostPath(inside); got != want {
			t.Errorf("%s: got %q, want %q", inside, got, want)
		}
	}
}
