// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"testing"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/testutil/compat"
)

func TestCompat_AcceptedCommands(t *testing.T) {
	compat.ReplayAccepted(t, "hactl", func(args ...string) (int, string, string) { return runHere(t, nil, args...) })
}

func TestCompat_ManualCommands(t *testing.T) {
	compat.ParseManual(t, func() *cobra.Command { return new(app).root() })
}
