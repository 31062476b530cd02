// SPDX-License-Identifier: Apache-2.0

package protocol

import "github.com/hastate/hastate/internal/engine/prefill"

// ExaminePath is the path of a request with HeaderExamine. The request passes the checks for that
// path.
const ExaminePath = "/tokenize"

// Examination is the JSON response to a request with HeaderExamine.
type Examination struct {
	// Support is nil in any other JSON response, such as a refusal.
	Support *prefill.Support `json:"hastate_support"`
}
