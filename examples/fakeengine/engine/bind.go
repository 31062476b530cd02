// SPDX-License-Identifier: Apache-2.0

package engine

import (
	"fmt"
	"net"
	"os"
	"strconv"
	"sync"

	"golang.org/x/sys/unix"
)

// port is an address that is taken. Until listen, connections are refused: several model
// servers take their port first and listen only when the model is in memory.
type port struct {
	address string
	mu      sync.Mutex // guards file and given
	// file is the bound socket. It is nil after listen or close.
	file *os.File
	// given is from Config.Listen, in place of file.
	given net.Listener
}

// take takes an address, with Config.Listen if there is one.
func (e *Engine) take(address string) (*port, error) {
	if e.cfg.Listen == nil {
		return bind(address)
	}
	lis, err := e.cfg.Listen(address)
	if err != nil {
		return nil, fmt.Errorf("take %s: %w", address, err)
	}
	return &port{address: lis.Addr().String(), given: lis}, nil
}

// bind takes an address from the kernel.
func bind(address string) (*port, error) {
	tcp, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("take %s: %w", address, err)
	}
	family, sockaddr := familyOf(tcp)
	fd, err := unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("take %s: %w", address, err)
	}
	p := &port{file: os.NewFile(uintptr(fd), address)}
	if err = unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err == nil {
		err = unix.Bind(fd, sockaddr)
	}
	if err == nil {
		sockaddr, err = unix.Getsockname(fd)
	}
	if err != nil {
		p.close()
		return nil, fmt.Errorf("take %s: %w: use another address, or end who has it", address, err)
	}
	switch got := sockaddr.(type) {
	case *unix.SockaddrInet4:
		tcp.Port = got.Port
	case *unix.SockaddrInet6:
		tcp.Port = got.Port
	}
	host, _, err := net.SplitHostPort(address)
	p.address = net.JoinHostPort(host, strconv.Itoa(tcp.Port))
	return p, err
}

// familyOf is an address as the kernel takes it.
func familyOf(tcp *net.TCPAddr) (int, unix.Sockaddr) {
	if ip := tcp.IP.To4(); ip != nil {
		return unix.AF_INET, &unix.SockaddrInet4{Port: tcp.Port, Addr: [4]byte(ip)}
	}
	six := &unix.SockaddrInet6{Port: tcp.Port}
	copy(six.Addr[:], tcp.IP)
	return unix.AF_INET6, six
}

// listen begins to take connections.
func (p *port) listen() (net.Listener, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if lis := p.given; lis != nil {
		p.given = nil
		return lis, nil
	}
	if p.file == nil {
		return nil, net.ErrClosed
	}
	defer func() {
		_ = p.file.Close() // the listener has a copy
		p.file = nil
	}()
	if err := unix.Listen(int(p.file.Fd()), unix.SOMAXCONN); err != nil {
		return nil, fmt.Errorf("listen on %s: %w", p.address, err)
	}
	lis, err := net.FileListener(p.file)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", p.address, err)
	}
	return lis, nil
}

// close gives the address back if it was not listened on.
func (p *port) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.given != nil {
		_ = p.given.Close()
		p.given = nil
	}
	if p.file != nil {
		_ = p.file.Close() // nothing was written
		p.file = nil
	}
}
