// SPDX-License-Identifier: Apache-2.0

package dataconn

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// patience is far above what anything here takes.
const patience = 20 * time.Second

// node is a server that sends an archive.
type node struct {
	pb.UnimplementedClusterServiceServer
	desk Desk
	// save is what it does with the connection for data.
	save func(conn net.Conn) error
}

func (n *node) SaveSnapshot(_ *pb.SaveSnapshotRequest, stream pb.ClusterService_SaveSnapshotServer) error {
	conn, err := n.desk.Accept(stream.Context(), func(ticket []byte) error { return stream.Send(&pb.SaveSnapshotResponse{Ticket: ticket}) })
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	if err := stream.Send(&pb.SaveSnapshotResponse{Taken: true}); err != nil {
		return err
	}
	return n.save(conn)
}

// serve starts n with some credentials, and returns a connection to it.
func (n *node) serve(t *testing.T, server, client credentials.TransportCredentials) *grpc.ClientConn {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer(grpc.Creds(n.desk.Credentials(server)))
	pb.RegisterClusterServiceServer(s, n)
	served := make(chan error, 1)
	go func() { served <- s.Serve(l) }()
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(client))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
		s.Stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return conn
}

// certified are credentials of a server at 127.0.0.1, and of a client that trusts it and has a certificate, too.
func certified(t *testing.T) (server, client credentials.TransportCredentials) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	pair := []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}
	return credentials.NewTLS(&tls.Config{Certificates: pair, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert, MinVersion: tls.VersionTLS13}),
		credentials.NewTLS(&tls.Config{Certificates: pair, RootCAs: pool, MinVersion: tls.VersionTLS13})
}

// TestSaveSnapshot: the archive comes over a connection of its own, beside gRPC's, with and without TLS.
func TestSaveSnapshot(t *testing.T) {
	want := bytes.Repeat([]byte("0123456789"), 300_000)
	serverTLS, clientTLS := certified(t)
	for name, c := range map[string]struct {
		server, client credentials.TransportCredentials
	}{
		"plaintext": {insecure.NewCredentials(), insecure.NewCredentials()}, "TLS": {serverTLS, clientTLS},
	} {
		n := &node{save: func(conn net.Conn) error {
			_, err := conn.Write(want)
			return err
		}}
		cc := n.serve(t, c.server, c.client)
		for range 2 {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			archive, err := SaveSnapshot(ctx, cc, c.client, pb.ReadLevel_READ_LEVEL_LOCAL)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if archive.conn == nil {
				t.Errorf("%s: it comes in messages", name)
			}
			if got, err := io.ReadAll(archive); err != nil || !bytes.Equal(got, want) {
				t.Errorf("%s: %d bytes of %d came, %v", name, len(got), len(want), err)
			}
			cancel()
		}
	}
}

// TestSaveSnapshot_BreaksOff: half an archive is never taken for a whole one.
func TestSaveSnapshot_BreaksOff(t *testing.T) {
	for name, c := range map[string]struct {
		save func(net.Conn) error
		want string
	}{
		"the node says why": {func(conn net.Conn) error {
			_, err := conn.Write([]byte("half"))
			return errors.Join(err, status.Error(codes.DataLoss, "the state is damaged"))
		}, "the state is damaged"},
		"the connection is reset": {func(conn net.Conn) error {
			tcp, _ := conn.(*net.TCPConn)
			return errors.Join(tcp.SetLinger(0), tcp.Close())
		}, "data connection failed"},
	} {
		cc := (&node{save: c.save}).serve(t, insecure.NewCredentials(), insecure.NewCredentials())
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		archive, err := SaveSnapshot(ctx, cc, insecure.NewCredentials(), pb.ReadLevel_READ_LEVEL_LOCAL)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		_, err = io.Copy(io.Discard, archive)
		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", name, err)
		}
		if _, again := archive.Read(make([]byte, 1)); !errors.Is(again, err) {
			t.Errorf("%s: then %v", name, again)
		}
		cancel()
	}
}

// TestDesk_RefusesTickets: a ticket is good for one connection, as long as somebody waits for it.
func TestDesk_RefusesTickets(t *testing.T) {
	n := &node{}
	cc := n.serve(t, insecure.NewCredentials(), insecure.NewCredentials())
	at, err := net.ResolveTCPAddr("tcp", cc.Target())
	if err != nil {
		t.Fatal(err)
	}
	dial := func(ticket []byte) net.Conn {
		conn, err := Dial(t.Context(), at, cc.Target(), insecure.NewCredentials(), ticket)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close() })
		return conn
	}
	refused := func(why string, conn net.Conn) {
		t.Helper()
		if err := conn.SetReadDeadline(time.Now().Add(patience)); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 1)); err == nil || errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: it was taken: %v", why, err)
		}
	}
	refused("never issued", dial(make([]byte, ticketBytes)))
	var ticket []byte
	conn, err := n.desk.Accept(t.Context(), func(id []byte) error {
		ticket = bytes.Clone(id)
		dial(ticket)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	refused("used", dial(ticket))
	gone, cancel := context.WithCancel(t.Context())
	_, err = n.desk.Accept(gone, func(id []byte) error {
		ticket = bytes.Clone(id)
		cancel()
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("%v", err)
	}
	refused("too late", dial(ticket))
	n.desk.mu.Lock()
	defer n.desk.mu.Unlock()
	if len(n.desk.waiting) != 0 {
		t.Errorf("%d tickets are left", len(n.desk.waiting))
	}
}
