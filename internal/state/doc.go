// SPDX-License-Identifier: Apache-2.0

// Package state is the deterministic state machine: State.Apply computes a Result and Events
// from the previous state and one command. It reads no clock, randomness or node configuration
// and does no I/O, so every node that applies the same log has the same state. Records are kept
// in a Store, which package fsm implements.
//
// A depguard rule and TestPackageIsDeterministic restrict what the whole package may import.
package state
