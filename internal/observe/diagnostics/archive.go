// SPDX-License-Identifier: Apache-2.0

package diagnostics

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"maps"
	"net/url"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const (
	// parallelNodes stays below the ten logins that sshd lets begin at once.
	parallelNodes = 8
	// maxResponseBytes leaves room for the metrics of many models and keys.
	maxResponseBytes = 64 << 20
)

// Archive is the content of a bug report.
type Archive struct {
	options client.Options
	timeout time.Duration
	nodeIDs []string

	mu      sync.Mutex
	files   map[string][]byte
	missing []string
}

// Collect queries the members of a status, each at its own address, so that it needs no leader.
// timeout is for one request. What fails is listed in Missing.
func Collect(ctx context.Context, st *pb.StatusResponse, options client.Options, timeout time.Duration) *Archive {
	a := &Archive{options: options, timeout: timeout, files: map[string][]byte{}}
	members := st.GetMembers()
	if len(members) == 0 { // the node has not joined a cluster
		members = []*pb.Member{{NodeId: st.GetHeader().GetNodeId(), Version: st.GetVersion()}}
	}
	versions := fmt.Appendf(nil, "hactl %s %s %s\n", build.Version(), build.Commit(), runtime.Version())
	for _, m := range members {
		a.nodeIDs = append(a.nodeIDs, m.GetNodeId())
		versions = fmt.Appendf(versions, "node %s %s\n", m.GetNodeId(), cmp.Or(m.GetVersion(), "unknown"))
	}
	a.add("versions.txt", versions)
	a.addMessage("status.json", st)

	var queries sync.WaitGroup
	turns := make(chan struct{}, parallelNodes)
	queries.Go(func() { a.collectGroups(ctx, st.GetGroups()) })
	for _, m := range members {
		turns <- struct{}{}
		queries.Go(func() {
			defer func() { <-turns }()
			a.collectNode(ctx, m, m.GetNodeId() == st.GetHeader().GetNodeId())
		})
	}
	queries.Wait()

	slices.Sort(a.missing)
	if len(a.missing) > 0 {
		a.add("missing.txt", []byte(strings.Join(a.missing, "\n")+"\n"))
	}
	return a
}

// Missing says what could not be collected and why, one line each.
func (a *Archive) Missing() []string { return a.missing }

func (a *Archive) collectGroups(ctx context.Context, groups []*pb.Group) {
	c, err := client.Dial(a.options)
	if err != nil {
		a.miss("groups", err)
		return
	}
	defer func() { _ = c.Close() }()

	const local = pb.ReadLevel_READ_LEVEL_LOCAL
	for _, g := range groups {
		dir := "groups/" + url.PathEscape(g.GetName())
		a.fetch(ctx, c, dir+"/history.json", func(ctx context.Context, cc connection) (proto.Message, error) {
			req := &pb.HistoryRequest{Group: g.GetName(), Limit: hastate.MaxHistory, Level: local, AskOthers: true}
			return pb.NewGroupServiceClient(cc).History(ctx, req)
		})
		a.fetch(ctx, c, dir+"/trend.json", func(ctx context.Context, cc connection) (proto.Message, error) {
			req := &pb.GetTrendRequest{Group: g.GetName(), AskOthers: true}
			return pb.NewDiagnosticsServiceClient(cc).GetTrend(ctx, req)
		})
	}
}

// collectNode adds a member's directory. answered is set for the node that the status is from.
func (a *Archive) collectNode(ctx context.Context, m *pb.Member, answered bool) {
	dir := "nodes/" + url.PathEscape(m.GetNodeId())
	options := a.options
	// A single endpoint may be a forwarded port, and the only way to its node.
	isEndpoint := answered && len(options.Endpoints) == 1
	if !isEndpoint && m.GetAddress() != "" {
		options.Endpoints = []string{m.GetAddress()}
	}
	c, err := client.Dial(options)
	if err != nil {
		a.miss(dir, err)
		return
	}
	defer func() { _ = c.Close() }()

	var own *pb.StatusResponse
	err = a.call(ctx, c, func(ctx context.Context, cc connection) (err error) {
		own, err = pb.NewClusterServiceClient(cc).Status(ctx, &pb.StatusRequest{})
		return err
	})
	if err == nil && own.GetHeader().GetNodeId() != m.GetNodeId() {
		err = fmt.Errorf("node %s responded in its place", own.GetHeader().GetNodeId())
	}
	if err != nil {
		a.miss(dir, err)
		return
	}
	a.addMessage(dir+"/status.json", own)

	var parts *pb.GetDiagnosticsResponse
	err = a.call(ctx, c, func(ctx context.Context, cc connection) (err error) {
		limit := grpc.MaxCallRecvMsgSize(maxResponseBytes)
		parts, err = pb.NewDiagnosticsServiceClient(cc).GetDiagnostics(ctx, &pb.GetDiagnosticsRequest{}, limit)
		return err
	})
	if err != nil {
		a.miss(dir+", except for its status", err)
		return
	}
	a.add(dir+"/metrics.txt", parts.GetMetrics())
	a.add(dir+"/goroutines.txt", parts.GetGoroutines())
	a.add(dir+"/config.yaml", parts.GetConfiguration())
}

type connection = grpc.ClientConnInterface

func (a *Archive) call(ctx context.Context, c *client.Client, rpc func(context.Context, connection) error) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	return c.Call(ctx, client.Repeatable, rpc)
}

// fetch adds the response to a request as a file.
func (a *Archive) fetch(
	ctx context.Context,
	c *client.Client,
	name string,
	rpc func(context.Context, connection) (proto.Message, error),
) {
	var response proto.Message
	err := a.call(ctx, c, func(ctx context.Context, cc connection) (err error) {
		response, err = rpc(ctx, cc)
		return err
	})
	if err != nil {
		a.miss(name, err)
		return
	}
	a.addMessage(name, response)
}

func (a *Archive) addMessage(name string, message proto.Message) {
	document, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(message)
	if err == nil {
		document, err = redactJSON(document, a.nodeIDs)
	}
	if err != nil {
		a.miss(name, err)
		return
	}
	a.add(name, document)
}

func (a *Archive) add(name string, content []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.files[name] = content
}

func (a *Archive) miss(what string, err error) {
	why := hastate.Reason(err)
	if auth.Denied(err) {
		why = "permission denied: use a certificate with the operator role"
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.missing = append(a.missing, what+": "+why)
}

// Write writes the archive as a gzipped tar file with one top directory.
func (a *Archive) Write(w io.Writer) error {
	compressed := gzip.NewWriter(w)
	archive := tar.NewWriter(compressed)
	now := time.Now().Truncate(time.Second) // tar would round it into the future
	for _, name := range slices.Sorted(maps.Keys(a.files)) {
		content := a.files[name]
		header := &tar.Header{Name: "hastate-debug/" + name, Mode: 0o600, Size: int64(len(content)), ModTime: now}
		if err := archive.WriteHeader(header); err != nil {
			return err
		}
		if _, err := archive.Write(content); err != nil {
			return err
		}
	}
	return cmp.Or(archive.Close(), compressed.Close())
}
