// SPDX-License-Identifier: Apache-2.0

// Package wire decodes the few messages that every write of a session consists of, with fewer
// allocations than the protobuf library (contributing/adr/0015).
//
// It has no format of its own. It gives what the library gives, field for field, and leaves to that
// whatever is unusual: maps, other commands, fields of newer programs, and all that is malformed.
// The tests hold it to the library by the descriptors of the messages, so that they fail when one
// gets a field that is dropped here.
package wire
