// SPDX-License-Identifier: Apache-2.0

package vip

import (
	"cmp"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// The TCP header without options: its length, the offset of its flags, and two of them.
const headerBytes, flagsOffset, flagSYN, flagACK = 20, 13, 0x02, 0x10

// reset sends each client a SYN-ACK. A reset needs a sequence number that only the client knows, and the
// client responds with an ACK that has it (RFC 5961, section 4). The kernel answers that with a reset, unless it
// knows the connection. Unlike a SYN or an ACK, a SYN-ACK passes Linux's NAT with any sequence number.
func (kernel) reset(server netip.AddrPort, clients []netip.AddrPort) error {
	conn, err := net.ListenIP("ip:6", &net.IPAddr{IP: server.Addr().AsSlice()})
	if err != nil {
		return err
	}
	err = conn.SetWriteDeadline(time.Now().Add(interval))
	for _, client := range clients {
		_, _ = conn.WriteToIP(synAck(server, client), &net.IPAddr{IP: client.Addr().AsSlice(), Zone: client.Addr().Zone()}) // the next round repeats it
	}
	return cmp.Or(err, conn.Close())
}

func synAck(from, to netip.AddrPort) []byte {
	segment := make([]byte, headerBytes)
	binary.BigEndian.PutUint16(segment, from.Port())
	binary.BigEndian.PutUint16(segment[2:], to.Port())
	segment[12], segment[flagsOffset] = headerBytes/4<<4, flagSYN|flagACK
	sum := uint32(unix.IPPROTO_TCP + headerBytes) // with the addresses, the pseudo-header of both IP versions
	for word := range slices.Chunk(slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice(), segment), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
		sum = sum&0xffff + sum>>16
	}
	binary.BigEndian.PutUint16(segment[16:], ^uint16(sum&0xffff))
	return segment
}

// deferConnections uses a socket filter, which needs no privilege.
func (k kernel) deferConnections(ip netip.Addr, on bool) error {
	listener, ok := k.listener.(syscall.Conn)
	if !ok {
		return errors.ErrUnsupported
	}
	raw, err := listener.SyscallConn()
	if err != nil {
		return err
	}
	filter := []unix.SockFilter{keepPacket}
	if on {
		filter = dropSYNs(ip)
	}
	program := &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]} //nolint:gosec // it is short
	closed := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptSockFprog(int(fd), unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, program)
	})
	return cmp.Or(closed, err)
}

var keepPacket = unix.SockFilter{Code: unix.BPF_RET, K: 1<<32 - 1}

// dropSYNs returns a filter that drops the first packet of each connection to ip.
func dropSYNs(ip netip.Addr) []unix.SockFilter {
	const ipHeader = 1<<32 - 0x100000 // SKF_NET_OFF; other offsets count from the TCP header
	keepUnless := func(value uint32) []unix.SockFilter {
		return []unix.SockFilter{{Code: unix.BPF_JMP | unix.BPF_JEQ, K: value, Jt: 1}, keepPacket}
	}
	filter := append([]unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: flagsOffset}, {Code: unix.BPF_ALU | unix.BPF_AND, K: flagSYN | flagACK},
	}, keepUnless(flagSYN)...)
	destination := uint32(ipHeader + 16)
	if ip.Is6() {
		destination = ipHeader + 24
	}
	for word := range slices.Chunk(ip.AsSlice(), 4) {
		filter = append(filter, unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: destination})
		filter = append(filter, keepUnless(binary.BigEndian.Uint32(word))...)
		destination += 4
	}
	return append(filter, unix.SockFilter{Code: unix.BPF_RET})
}
