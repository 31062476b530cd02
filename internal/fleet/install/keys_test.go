// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"testing"
	"time"
)

func TestKeysDelay(t *testing.T) {
	keys := func(text string) map[string]*hostFile {
		return map[string]*hostFile{"/etc/hanode/client-keys": {Data: []byte(text)}}
	}
	for _, c := range []struct {
		name           string
		previous, next map[string]*hostFile
		want           time.Duration
	}{
		{"a new key", keys("a: 1\n"), keys("a: 1\nb: 2\n"), keysTakeEffect},
		{"the same keys", keys("a: 1\n"), keys("a: 1\n"), 0},
		{"a first install", nil, keys("a: 1\n"), 0},
		{"another file", keys("a: 1\n"), nil, 0},
	} {
		if got := keysDelay(c.previous, c.next); got != c.want {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
