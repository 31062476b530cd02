// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package main

import (
	"fmt"
	"os"
	"runtime"
)

func main() {
	fmt.Fprintf(os.Stderr, "hanode needs Linux, and this is %s: run it in a Linux container or virtual machine\n", runtime.GOOS)
	os.Exit(1)
}
