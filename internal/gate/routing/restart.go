// SPDX-License-Identifier: Apache-2.0

package routing

import "net/http"

// headerRetryCount is how OpenAI's and Anthropic's SDKs number their retries, from 0.
const headerRetryCount = "X-Stainless-Retry-Count"

// AwaitsRestart reports whether a request that no server has had waits beyond its hold time for a
// server that is being restarted. A hold time that the user has set stays a fixed limit. An SDK's retry
// may be the request that crashed the server, which without a gate would not reach it again.
func AwaitsRestart(primary Primary, holdTimeIsSet bool, request *http.Request) bool {
	if !primary.Restarting || holdTimeIsSet {
		return false
	}
	retries := request.Header.Get(headerRetryCount)
	return retries == "" || retries == "0"
}
