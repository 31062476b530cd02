// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"testing"

	"github.com/hastate/hastate/internal/testutil/compat"
)

func TestCompat_AcceptedCommands(t *testing.T) { compat.ReplayAccepted(t, "hanode", hanode) }

func TestCompat_ManualCommands(t *testing.T) { compat.ParseManual(t, newRoot) }
