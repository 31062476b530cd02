// SPDX-License-Identifier: Apache-2.0

package downstream

// maxConnections is fixed, because Windows has no limit on open sockets.
func maxConnections() int { return 1 << 14 }
