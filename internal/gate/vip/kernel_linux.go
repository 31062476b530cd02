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

// reset sends each client a SYN-ACK. A reset needs a sequence number that only the client knows,
// and the client responds with an ACK that has it (RFC 5961, section 4). The kernel answers that
// with a reset, unless it knows the connection. Unlike a SYN or an ACK, a SYN-ACK passes Linux's
// NAT with any sequence number.
func (kernel) reset(server netip.AddrPort, clients []netip.AddrPort) error {
	conn, err := net.ListenIP("ip:6", &net.IPAddr{IP: server.Addr().AsSlice()})
	if err != nil {
		return err
	}
	err = conn.SetWriteDeadline(time.Now().Add(interval))
	for _, client := range clients {
		// The next round repeats it.
		_, _ = conn.WriteToIP(synAck(server, client), &net.IPAddr{
			IP:   client.Addr().AsSlice(),
			Zone: client.Addr().Zone(),
		})
	}
	return cmp.Or(err, conn.Close())
}

func synAck(from, to netip.AddrPort) []byte {
	segment := make([]byte, headerBytes)
	binary.BigEndian.PutUint16(segment, from.Port())
	binary.BigEndian.PutUint16(segment[2:], to.Port())
	segment[12] = headerBytes / 4 << 4
	segment[flagsOffset] = flagSYN | flagACK
	sum := uint32(unix.IPPROTO_TCP + headerBytes) // with the addresses, the pseudo-header of both IP versions
	for word := range slices.Chunk(slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice(), segment), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
		sum = sum&0xffff + sum>>16
	}
	binary.BigEndian.PutUint16(segment[16:], ^uint16(sum&0xffff))
	return segment
}

// ignorePackets makes a socket drop what it receives, or accept it again. It demands the highest
// TTL (RFC 5082), which ordinary clients do not send. Unlike a socket filter, that needs no
// privilege.
func ignorePackets(socket any, on bool) error {
	conn, ok := socket.(syscall.Conn)
	if !ok {
		return errors.ErrUnsupported
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return err
	}
	minimum := 0
	if on {
		minimum = 255
	}
	closed := raw.Control(func(fd uintptr) {
		err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_MINTTL, minimum)
		// An IPv4 socket has no such option.
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_MINHOPCOUNT, minimum)
	})
	return cmp.Or(closed, err)
}
