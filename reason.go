// SPDX-License-Identifier: Apache-2.0

package hastate

import (
	"regexp"
	"strings"
)

// forPrograms is what stands before the words of an error and says only to programs what kind it
// is: the names of the sentinels that mean no more than "no", and what gRPC puts before a message.
var forPrograms = regexp.MustCompile(`(^|: |\(|; |"|\n)(?:(?:` + strings.Join([]string{
	ErrPrecondition.Error() + ": ",
	ErrInvalid.Error() + ": ",
	`rpc error: code = \w+ desc = `,
	`latest balancer error: `,
	`connection error: desc = `,
	`transport: Error while \w+: `,
}, "|") + `))+`)

// Reason is an error for people: its text without what is there for programs, however often it was
// wrapped. What ends in the history, in a record or on a terminal is made with it; ToStatus does so
// too, since the code says the kind. nil gives "".
func Reason(err error) string {
	if err == nil {
		return ""
	}
	return forPrograms.ReplaceAllString(err.Error(), "$1")
}
