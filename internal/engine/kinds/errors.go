// SPDX-License-Identifier: Apache-2.0

package kinds

import "errors"

// ErrNotPulled is a model that a server does not have on disk. It may be downloading it, so the
// server is not at fault, but it cannot be promoted yet.
var ErrNotPulled = errors.New("the model is not pulled")
