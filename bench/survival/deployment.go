// SPDX-License-Identifier: Apache-2.0

package survival

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/hastate/hastate/bench/initdir"
	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/hanode/launch"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// host runs one service: a model server, HAProxy, or a node with its model server.
type host struct {
	// ip is a loopback address, and the ID of the host's node.
	ip string
	// server is the address of its model server, or empty.
	server string
	// pidFile has the pid of that server.
	pidFile string
	service proc.Spec
	process *proc.Process
	log     *os.File
}

// deployment is a running setup. It belongs to one goroutine at a time.
type deployment struct {
	setup
	procs launch.Processes
	o     *Options
	dir   string
	// controlled gives nodes the socket that injects disk and network faults.
	controlled bool
	// hosts are those with servers, then any with an application gate, then that of the proxy or witness.
	// nodes are the members, or nil without hastate.
	hosts, nodes    []*host
	url, healthPath string
	clientEnv       []string
	// admin is nil if the nodes use plaintext.
	admin *tls.Config
}

func (d *deployment) boot(h *host) (err error) {
	h.service.Name, h.service.Output = h.ip, h.log
	h.process, err = d.procs.Start(h.service)
	return err
}

func (d *deployment) file(h *host, suffix string) string { return filepath.Join(d.dir, h.ip+suffix) }

func (d *deployment) serverCommand(h *host) []string {
	if d.o.VLLM != nil {
		const flags = "--reasoning-parser qwen3 --enable-auto-tool-choice --tool-call-parser hermes"
		return append(d.o.VLLM.Command(h.server, d.file(h, ""), modelName), strings.Fields(flags)...)
	}
	return []string{d.o.Bench, ServerVerb, h.server, h.pidFile, d.o.LlamaServer, d.o.model()}
}

// start returns when every server is ready. Call stop even if it fails.
func (d *deployment) start(ctx context.Context) error {
	d.procs.PollInterval = 4 * pollInterval
	servers, err := proc.Addresses(2)
	if err = errors.Join(err, os.MkdirAll(d.dir, 0o700)); err != nil {
		return err
	}
	subnet := initdir.Subnet()
	for i, server := range append(servers, "") {
		h := &host{ip: fmt.Sprint(subnet, i+1), server: server}
		h.pidFile = d.file(h, "/pid")
		if err := os.Mkdir(d.file(h, ""), 0o700); err != nil {
			return err
		}
		command := d.serverCommand(h)
		h.service = proc.Spec{Path: command[0], Args: command[1:]}
		d.hosts = append(d.hosts, h)
	}
	if err := d.configure(d, ctx); err != nil {
		return err
	}
	for _, h := range d.hosts {
		if h.log, err = os.Create(d.file(h, ".log")); err != nil {
			return err
		}
		if err := d.boot(h); err != nil {
			return err
		}
	}
	_, err = d.waitReady(ctx)
	return err
}

// waitReady waits for full redundancy. It returns the primary's host, or the first one without hastate.
func (d *deployment) waitReady(ctx context.Context) (primary *host, err error) {
	err = d.procs.Await(ctx, "full redundancy", func() (err error) {
		primary, err = d.ready(ctx)
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("%w%s", err, d.procs.Logs(launch.AllLines))
	}
	return primary, nil
}

func (d *deployment) ready(ctx context.Context) (*host, error) {
	if d.nodes == nil {
		err := healthy(ctx, d.url+cmp.Or(d.healthPath, "/health"))
		for _, h := range d.hosts[:len(d.hosts)-1] {
			err = errors.Join(err, healthy(ctx, "http://"+h.server+"/health"))
		}
		return d.hosts[0], err
	}
	status, err := d.status(ctx)
	if err != nil {
		return nil, err
	}
	ready := launch.CountReady(status.GetInstances())
	for _, p := range status.GetPrimaries() {
		i := slices.IndexFunc(d.nodes, func(h *host) bool { return h.ip == p.GetNodeId() })
		if i >= 0 && ready == 2 && p.GetPhase() == pb.GroupPhase_GROUP_PHASE_SERVING {
			return d.nodes[i], nil
		}
	}
	return nil, fmt.Errorf("no primary with a standby: %d servers are ready", ready)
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
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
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
	children := childrenByParent()
	queue := []int{h.process.Pid()}
	// vLLM is a child of the fork server. A stale pid must not hit a process that the benchmark has not started.
	if pid, err := h.serverPid(); err == nil && descends(children, os.Getpid(), pid) {
		queue = append(queue, pid)
	}
	for ; len(queue) > 0; queue = append(queue[1:], children[queue[0]]...) {
		_ = syscall.Kill(queue[0], signal) // it may have exited with its parent
	}
}

// childrenByParent returns the pids of all processes.
func childrenByParent() map[int][]int {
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
	return children
}

func descends(children map[int][]int, ancestor, pid int) bool {
	return slices.ContainsFunc(children[ancestor], func(child int) bool { return child == pid || descends(children, child, pid) })
}

func (h *host) serverPid() (int, error) {
	text, err := os.ReadFile(h.pidFile)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(text))
}
