// SPDX-License-Identifier: Apache-2.0

package probe

import (
	"regexp"
	"strings"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This port needs no key, and what a server or a hook has printed may repeat a prompt. So no
// response quotes either.

const seeStatus = ": see 'hactl status'"

// clauseEnd matches where one of the node's messages may begin to quote.
var clauseEnd = regexp.MustCompile(`: | \(|["\n]`)

// withoutQuote cuts a message about a server after its first clause.
func withoutQuote(message string) string {
	end := clauseEnd.FindStringIndex(message)
	if end == nil {
		return message
	}
	return strings.TrimSpace(message[:end[0]]) + seeStatus
}

// describeState is the reason of a probe that a server's state decides.
func describeState(state pb.InstanceState) string {
	return "the model server is " + stateWord(state) + seeStatus
}
