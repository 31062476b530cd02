// SPDX-License-Identifier: Apache-2.0

// Package confine keeps a model server from the secrets in other processes' environments and memory.
package confine

import (
	"os"
	"slices"
)

// AWSCredentials returns the names of this process's variables that have AWS access keys.
func AWSCredentials() []string {
	names := []string{
		"AWS_ACCESS_KEY", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY", "AWS_SESSION_TOKEN",
	}
	return slices.DeleteFunc(names, func(name string) bool { return os.Getenv(name) == "" })
}
