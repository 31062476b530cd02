// SPDX-License-Identifier: Apache-2.0

// Package wire encodes and decodes, without reflection, the few messages that every write and read
// of a session consists of. Each node goes through them several times for one write
// (contributing/adr/0015).
//
// It has no format of its own. It gives what the protobuf library gives, byte for byte and field
// for field, and leaves to that whatever is unusual: maps, other commands, fields of newer
// programs, and all that is malformed. The tests hold it to the library by the descriptors of the
// messages, so that they fail when one gets a field that is dropped here. BeginFound alone has two
// fields in another order.
package wire
