// SPDX-License-Identifier: Apache-2.0

//go:build heldstreams

package clientside

import "time"

// streamSilence is longer for the tests that pause each stream on a real server until they inject a
// fault. The gate would otherwise move the streams before that.
const streamSilence = time.Hour
