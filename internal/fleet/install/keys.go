// SPDX-License-Identifier: Apache-2.0

//go:build linux

package install

import (
	"bytes"
	"time"
)

// keysTakeEffect is how long a gate that is not reloaded needs to use a new keys file. It reads the
// file each second, and applies it when two reads agree.
const keysTakeEffect = 3 * time.Second

// keysDelay returns how long after writing the next files the host may still refuse a new key.
func keysDelay(previous, next map[string]*hostFile) time.Duration {
	before, after := previous[gateKeysPath], next[gateKeysPath]
	if before == nil || after == nil || bytes.Equal(before.Data, after.Data) {
		return 0
	}
	return keysTakeEffect
}
