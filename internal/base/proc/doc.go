// SPDX-License-Identifier: Apache-2.0

// Package proc starts and ends processes and their groups, and finds free ports for them. It ends
// only processes that it started itself, by pid, and none outlives its starter.
package proc
