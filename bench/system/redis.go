// SPDX-License-Identifier: Apache-2.0

package system

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/gomodule/redigo/redis"

	"github.com/hastate/hastate/internal/base/proc"
)

const (
	redisProgram = "redis-server"
	// redisIdle is how many connections a Conn keeps: as many as a plan can have clients.
	redisIdle = 4096
)

// Redis is a master and two replicas that sync their append-only files before they answer. A write is SET and then WAITAOF, so
// that it is on the disks of a majority, as those of the others are. That is not what Sentinel's users run, and a failover may still lose it.
type Redis struct{}

// Name is redis.
func (Redis) Name() string { return "redis" }

// Missing says that there is no program, or one without WAITAOF.
func (Redis) Missing() string {
	out, err := exec.Command(redisProgram, "--version").Output()
	if err != nil {
		return "Redis is not installed (" + redisProgram + " 7.2 or later, on PATH)"
	}
	return tooOldRedis(string(out))
}

// tooOldRedis takes what redis-server --version prints.
func tooOldRedis(version string) string {
	var major, minor int
	_, number, _ := strings.Cut(version, " v=")
	if _, err := fmt.Sscanf(number, "%d.%d", &major, &minor); err == nil && (major > 7 || major == 7 && minor >= 2) {
		return ""
	}
	return fmt.Sprintf("only Redis 7.2 and later can wait for the disk of a replica, and this is %q", strings.TrimSpace(version))
}

// Start starts three servers.
func (Redis) Start(ctx context.Context, dir string) (*Cluster, error) {
	all, err := proc.Addresses(nodes)
	if err != nil {
		return nil, err
	}
	c := &Cluster{NoReads: "it has none that are linearizable"}
	masterHost, masterPort, _ := net.SplitHostPort(all[0]) // made by Addresses
	for i, address := range all {
		host, port, _ := net.SplitHostPort(address)
		data := filepath.Join(dir, "r"+strconv.Itoa(i+1))
		args := []string{
			"--bind", host, "--port", port, "--dir", data, "--loglevel", "warning",
			"--appendonly", "yes", "--appendfsync", "always", "--save", "", "--repl-diskless-sync-delay", "0",
		}
		if i > 0 {
			args = append(args, "--replicaof", masterHost, masterPort)
		}
		err := os.Mkdir(data, 0o700)
		if err == nil {
			err = c.run(proc.Spec{Name: "redis " + strconv.Itoa(i+1), Path: redisProgram, Args: args})
		}
		if err != nil {
			return nil, c.fail(err)
		}
	}
	c.Connect = func(context.Context) (Conn, error) { return connectRedis(all[0]), nil }
	if err := c.await(ctx, func(ctx context.Context) error {
		conn := connectRedis(all[0])
		return errors.Join(conn.put(ctx, 0, []byte("first"), nodes-1), conn.Close())
	}); err != nil {
		return nil, c.fail(err)
	}
	return c, nil
}

// redisConn has a connection for each write that is under way: WAITAOF holds up all that comes behind it.
type redisConn struct{ pool *redis.Pool }

func connectRedis(address string) redisConn {
	return redisConn{&redis.Pool{MaxIdle: redisIdle, DialContext: func(ctx context.Context) (redis.Conn, error) {
		return redis.DialContext(ctx, "tcp", address, redis.DialReadTimeout(opTimeout), redis.DialWriteTimeout(opTimeout))
	}}}
}

func (r redisConn) Put(ctx context.Context, key int, value []byte) error {
	return r.put(ctx, key, value, nodes/2)
}

// put returns when the value is on the disk of the master, and on those of some replicas.
func (r redisConn) put(ctx context.Context, key int, value []byte, replicas int) (err error) {
	conn, err := r.pool.GetContext(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	// Not in one message: Redis 8.8 then answers WAITAOF only when a replica speaks by itself, up to a second later.
	if _, err := conn.Do("SET", sessionID(key), value); err != nil {
		return err
	}
	synced, err := redis.Ints(conn.Do("WAITAOF", 1, replicas, (opTimeout / 2).Milliseconds()))
	if err == nil && (len(synced) != 2 || synced[0] < 1 || synced[1] < replicas) {
		return fmt.Errorf("on the disks of master and replicas: %v", synced)
	}
	return err
}

func (redisConn) Get(context.Context, int) error { return errors.ErrUnsupported }

func (r redisConn) Close() error { return r.pool.Close() }
