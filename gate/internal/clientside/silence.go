// SPDX-License-Identifier: Apache-2.0

//go:build !heldstreams

package clientside

import "github.com/hastate/hastate/gate/internal/balance"

// streamSilence is how long a stream may be silent at a server that seems to work.
const streamSilence = balance.StallTime
