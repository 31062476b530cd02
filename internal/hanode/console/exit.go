// SPDX-License-Identifier: Apache-2.0

// Package console has hanode's output: its final errors, and a writer that never blocks.
package console

import (
	"fmt"
	"io"
	"strings"

	"github.com/hastate/hastate"
)

// ExitError is the exit code of a failure that has already been printed, usually by another process.
type ExitError int

func (e ExitError) Error() string { return fmt.Sprintf("exit code %d", int(e)) }

// PrintError writes a line for each of the errors that are joined in err. It prints each line once,
// because the error that stops a node often comes again when the node is closed.
func PrintError(w io.Writer, err error) {
	printed := map[string]bool{}
	for line := range strings.SplitSeq(hastate.Reason(err), "\n") {
		if !printed[line] {
			fmt.Fprintln(w, "hanode:", line)
		}
		printed[line] = true
	}
}
