// SPDX-License-Identifier: Apache-2.0

package dataconn

import (
	"context"
	"errors"
	"fmt"
	"net"

	"google.golang.org/grpc/credentials"
)

// Dial connects to where a call is answered, with the credentials of that call, and shows the ticket that it gave.
// authority is the host:port that the call was made to: a certificate must be good for it. ctx bounds that, not the
// connection.
func Dial(ctx context.Context, peer net.Addr, authority string, creds credentials.TransportCredentials, ticket []byte) (net.Conn, error) {
	raw, err := (&net.Dialer{}).DialContext(ctx, peer.Network(), peer.String())
	if err != nil {
		return nil, fmt.Errorf("open a data connection: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() })
	conn, _, err := creds.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open a data connection to %s: %w", authority, err), raw.Close())
	}
	_, err = conn.Write(append([]byte(preface), ticket...))
	if !stop() { // closed, or about to be
		err = context.Cause(ctx)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open a data connection to %s: %w", authority, err), conn.Close())
	}
	return conn, nil
}
