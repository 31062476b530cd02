// SPDX-License-Identifier: Apache-2.0

package protocol

import "github.com/hastate/hastate/internal/engine/prefill"

// ExaminePath is the path of a request with HeaderExamine. The request passes the checks for that
// path, and does no harm if an older gate forwards it to its server.
const ExaminePath = "/tokenize"

// Examination is the JSON response to a request with HeaderExamine.
type Examination struct {
	// Support is nil in a response that has come from a model server.
	Support *prefill.Support `json:"hastate_support"`
}
