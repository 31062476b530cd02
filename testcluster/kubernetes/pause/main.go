// SPDX-License-Identifier: Apache-2.0

// Command pause holds a pod's namespaces, in place of the sandbox image that a node would download.
package main

import (
	"os"
	"os/signal"
	"syscall"
)

func main() {
	stop := make(chan os.Signal, 1)
	signal.Notify(stop, os.Interrupt, syscall.SIGTERM)
	<-stop
}
