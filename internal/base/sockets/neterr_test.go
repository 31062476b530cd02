// SPDX-License-Identifier: Apache-2.0

package sockets

import (
	"context"
	"net"
	"testing"
)

func TestRefused(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	// The client side of a connection holds a port that nothing listens on.
	held, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer held.Close()
	if _, err := net.Dial("tcp", held.LocalAddr().String()); !Refused(err) {
		t.Errorf("%v is not reported as refused", err)
	}
	if Refused(nil) || Refused(context.DeadlineExceeded) {
		t.Error("no error, or a timeout, is reported as refused")
	}
}
