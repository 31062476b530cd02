// SPDX-License-Identifier: Apache-2.0

//go:build !linux

package watcher

import "time"

// Only Linux shows processes. Elsewhere, a server is identified by what it reports.

func processOf(int) process { return process{} }

func listenerAt(string) process { return process{} }

func (processID) isRunning() bool { return false }

func changeTime(string) time.Time { return time.Time{} }

func changedSince(string, time.Time) bool { return true }
