// SPDX-License-Identifier: Apache-2.0

package system

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdmain"
	"go.uber.org/zap"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/security/auth"
)

// EtcdVerb is the first argument with which this program becomes an etcd server, of the
// version of its module.
const EtcdVerb = "etcd"

// EtcdMain is an etcd server; it does not return.
func EtcdMain(args []string) { etcdmain.Main(append([]string{EtcdVerb}, args...)) }

// Etcd is etcd at its defaults, with room for the data. Its clients go to the leader:
// a follower would forward what they write.
type Etcd struct{ Security Security }

// Name is etcd.
func (e Etcd) Name() string { return "etcd" + string(e.Security) }

// Missing is empty: it is part of this program.
func (Etcd) Missing() string { return "" }

// Start starts three servers.
func (e Etcd) Start(ctx context.Context, dir string) (*Cluster, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	all, err := proc.Addresses(2 * nodes)
	if err != nil {
		return nil, err
	}
	clients, peers := all[:nodes], all[nodes:]
	secure, err := e.Security.client(dir)
	if err != nil {
		return nil, err
	}
	scheme := "http://"
	if secure != nil {
		scheme = "https://"
	}
	var members []string
	for i, peer := range peers {
		members = append(members, fmt.Sprintf("e%d=%s", i+1, scheme+peer))
	}
	c := &Cluster{}
	for i := range nodes {
		name := fmt.Sprintf("e%d", i+1)
		var more []string
		if secure != nil {
			files, err := e.Security.issue(dir, name, auth.Node)
			if err != nil {
				return nil, c.fail(err)
			}
			for _, prefix := range []string{"--", "--peer-"} {
				more = append(more, prefix+"client-cert-auth", prefix+"trusted-ca-file", files.ca, prefix+"cert-file", files.cert, prefix+"key-file", files.key)
			}
		}
		err := c.run(proc.Spec{Name: "etcd " + name, Path: self, Args: append([]string{
			EtcdVerb, "--name", name, "--data-dir", filepath.Join(dir, name), "--log-level", "error",
			"--listen-client-urls", scheme + clients[i], "--advertise-client-urls", scheme + clients[i],
			"--listen-peer-urls", scheme + peers[i], "--initial-advertise-peer-urls", scheme + peers[i],
			"--initial-cluster", strings.Join(members, ","), "--initial-cluster-state", "new",
			"--quota-backend-bytes", "8589934592",
		}, more...)})
		if err != nil {
			return nil, c.fail(err)
		}
	}
	c.Connect = func(ctx context.Context) (Conn, error) { return connectEtcd(ctx, clients, secure) }
	c.Snapshot = func(ctx context.Context) error {
		conn, err := connectEtcd(ctx, clients, secure)
		if err != nil {
			return err
		}
		stream, err := conn.client.Snapshot(ctx)
		if err != nil {
			return errors.Join(err, conn.Close())
		}
		_, err = io.Copy(io.Discard, stream)
		return errors.Join(err, stream.Close(), conn.Close())
	}
	return c.ready(ctx)
}

// etcdConn is a client of the leader.
type etcdConn struct{ client *clientv3.Client }

func connectEtcd(ctx context.Context, endpoints []string, secure *tls.Config) (etcdConn, error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: secure, DialTimeout: opTimeout, Logger: zap.NewNop()})
	if err != nil {
		return etcdConn{}, err
	}
	for _, endpoint := range endpoints {
		s, err := c.Status(ctx, endpoint)
		if err == nil && s.Leader == s.Header.GetMemberId() {
			c.SetEndpoints(endpoint)
			return etcdConn{c}, nil
		}
	}
	return etcdConn{}, errors.Join(errors.New("etcd has no leader"), c.Close())
}

// key is the one that a session has too.
func (etcdConn) key(key int) string { return sessionID(key) }

func (e etcdConn) Put(ctx context.Context, key int, value []byte) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	_, err := e.client.Put(ctx, e.key(key), string(value))
	return err
}

func (e etcdConn) Get(ctx context.Context, key int) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	_, err := e.client.Get(ctx, e.key(key))
	return err
}

// Watch shares a stream with the other watches of the connection, as etcd's client does
// by itself.
func (e etcdConn) Watch(ctx context.Context, key int, told func()) error {
	for reply := range e.client.Watch(ctx, e.key(key), clientv3.WithCreatedNotify()) {
		if err := reply.Err(); err != nil {
			return err
		}
		if reply.Created {
			told()
		}
		for range reply.Events {
			told()
		}
	}
	return errors.New("etcd has ended the watch")
}

func (e etcdConn) Close() error { return e.client.Close() }
