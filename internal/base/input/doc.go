// SPDX-License-Identifier: Apache-2.0

// Package input parses what people type into flags, environment variables and files: durations,
// sizes, lists, commands, addresses, YAML and PEM. hanode and hactl share it, so a value means the
// same wherever it is written. An ambiguous form is refused, never guessed.
package input
