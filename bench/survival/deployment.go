// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/process/proc"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// host runs one service: a model server, HAProxy, or a node with its model server.
type host struct {
	// ip is a loopback address, and the ID of the host's node.
	ip string
	// server is the address of its model server, or empty.
	server  string
	service proc.Spec
	process *proc.Process
	log     *os.File
}

func (h *host) boot() (err error) {
	h.service.Name, h.service.Output = h.ip, h.log
	h.process, err = proc.Start(h.service)
	return err
}

// deployment is a running setup. It belongs to one goroutine at a time.
type deployment struct {
	setup
	o   *Options
	dir string
	// controlled gives nodes the socket that injects disk and network faults.
	controlled bool
	// hosts are those with servers, then the one that clients connect to. nodes is hosts, or nil without hastate.
	hosts, nodes []*host
	url          string
	clientEnv    []string
	// admin is nil if the nodes use plaintext.
	admin *tls.Config
}

func (d *deployment) file(h *host, suffix string) string { return filepath.Join(d.dir, h.ip+suffix) }

func (d *deployment) serverCommand(h *host) []string {
	return []string{d.o.Bench, ServerVerb, h.server, d.file(h, ".pid"), d.o.LlamaServer, d.o.model()}
}

// start returns when every server is ready. Call stop even if it fails.
func (d *deployment) start(ctx context.Context) error {
	servers, err := proc.Addresses(2)
	if err = errors.Join(err, os.MkdirAll(d.dir, 0o700)); err != nil {
		return err
	}
	// hactl init uses fixed ports, so each host needs its own address.
	subnet := fmt.Sprintf("127.%d.%d.", 1+rand.N(254), rand.N(256))
	for i, server := range append(servers, "") {
		h := &host{ip: fmt.Sprint(subnet, i+1), server: server}
		h.service = proc.Spec{Path: d.o.Bench, Args: d.serverCommand(h)[1:]}
		d.hosts = append(d.hosts, h)
	}
	if err := d.configure(d, ctx); err != nil {
		return err
	}
	for _, h := range d.hosts {
		if h.log, err = os.Create(d.file(h, ".log")); err != nil {
			return err
		}
		if err := h.boot(); err != nil {
			return err
		}
	}
	_, err = d.waitReady(ctx)
	return err
}

// waitReady waits for full redundancy. It returns the primary's host, or the first one without hastate.
func (d *deployment) waitReady(ctx context.Context) (*host, error) {
	for {
		for _, h := range d.hosts {
			if !h.process.Running() {
				return nil, fmt.Errorf("%s exited: %s", h.service.Path, h.process.Tail())
			}
		}
		primary, err := d.ready(ctx)
		if err == nil || retry.Sleep(ctx, 4*pollInterval) != nil {
			return primary, err
		}
	}
}

func (d *deployment) ready(ctx context.Context) (*host, error) {
	if d.nodes == nil {
		err := healthy(ctx, d.url)
		for _, h := range d.hosts[:len(d.hosts)-1] {
			err = errors.Join(err, healthy(ctx, "http://"+h.server))
		}
		return d.hosts[0], err
	}
	status, err := d.status(ctx)
	if err != nil {
		return nil, err
	}
	ready := slices.DeleteFunc(status.GetInstances(), func(i *pb.Instance) bool { return i.GetState() != pb.InstanceState_INSTANCE_STATE_READY })
	for _, p := range status.GetPrimaries() {
		i := slices.IndexFunc(d.nodes, func(h *host) bool { return h.ip == p.GetNodeId() })
		if i >= 0 && len(ready) == 2 && p.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING {
			return d.nodes[i], nil
		}
	}
	return nil, fmt.Errorf("no primary with a standby: %d servers are ready", len(ready))
}

func (d *deployment) status(ctx context.Context) (*pb.StatusResponse, error) {
	security := insecure.NewCredentials()
	if d.admin != nil {
		security = credentials.NewTLS(d.admin)
	}
	conn, err := grpc.NewClient("passthrough:///"+d.front().ip+grpcPort, grpc.WithTransportCredentials(security))
	if err != nil {
		return nil, err
	}
	status, err := pb.NewClusterServiceClient(conn).Status(ctx, &pb.StatusRequest{})
	return status, errors.Join(err, conn.Close())
}

func (d *deployment) front() *host { return d.hosts[len(d.hosts)-1] }

func healthy(ctx context.Context, url string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+"/health", http.NoBody)
	if err != nil {
		return err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	if res.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", req.URL, res.Status)
	}
	return errors.Join(err, res.Body.Close())
}

// stop kills all processes and removes the nodes' data. The logs stay.
func (d *deployment) stop(context.Context) (err error) {
	for _, h := range d.hosts {
		if h.process != nil {
			h.signalAll(syscall.SIGKILL)
			err = errors.Join(err, h.process.Kill())
		}
		if h.log != nil {
			err = errors.Join(err, h.log.Close(), os.RemoveAll(d.file(h, ".data")))
		}
	}
	return err
}

// signalAll signals the host's service and all its descendants.
func (h *host) signalAll(signal syscall.Signal) {
	if !h.process.Running() {
		return
	}
	children := map[int][]int{}
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	for _, file := range files {
		stat, _ := os.ReadFile(file) // empty if the process has exited
		var pid, parent int
		var state string
		afterName := stat[bytes.LastIndexByte(stat, ')')+1:]
		if _, err := fmt.Sscan(filepath.Base(filepath.Dir(file))+string(afterName), &pid, &state, &parent); err == nil {
			children[parent] = append(children[parent], pid)
		}
	}
	for queue := []int{h.process.Pid()}; len(queue) > 0; queue = append(queue[1:], children[queue[0]]...) {
		_ = syscall.Kill(queue[0], signal) // it may have exited with its parent
	}
}
