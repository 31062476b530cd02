// SPDX-License-Identifier: Apache-2.0

// Embedder is built as a module of its own, so it cannot import hastate's internal packages. It sets
// every field of node.Config that is not for tests, and runs until its instance has the lease.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/hastate/hastate/election"
	"github.com/hastate/hastate/gate"
	"github.com/hastate/hastate/instance"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func main() {
	if err := run(os.Args[1]); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

func run(dir string) error {
	pem := filepath.Join(dir, "node.pem")
	cert, err := node.OpenCertificate(node.CertificateFiles{Cert: pem, Key: pem, CA: pem}, nil)
	if err != nil {
		return err
	}
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer server.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	cfg := node.Config{
		NodeID: "n1", DataDir: filepath.Join(dir, "data"), Listen: "127.0.0.1:0", Advertise: "", HTTPListen: "127.0.0.1:0", APIListen: "127.0.0.1:0", PProf: true,
		BootstrapExpect: 1, Join: []string{}, Replica: false, FleetRevision: nil, DeadVoterTimeout: time.Hour, LogStore: node.LogStoreBolt, Profile: election.Lan,
		Problems:       func() []string { return nil },
		ProblemDetails: func() []*pb.Problem { return nil },
		Warnings:       func() []string { return nil },
		Snapshot:       node.SnapshotPolicy{Interval: time.Minute, Threshold: 100, Trailing: 100, LogBytes: 64 << 20},
		ServerTLS:      cert.Mutual(), ClientTLS: cert.Mutual(), AllowPlaintext: false, Certificates: []*node.Certificate{cert},
		Backup:  node.BackupConfig{To: filepath.Join(dir, "backups"), Every: "1h", Keep: 3, MaxAge: time.Hour, Timeout: time.Minute, Recipients: nil},
		Restore: node.RestoreConfig{From: "", Cluster: "", IdentityFile: "", IfExists: false, Ignore: ""},
		S3:      node.S3Config{Endpoint: "", Region: "", CAFile: "", Addressing: "", CredentialsFile: ""},
		Version: "embedded", DebugConfig: nil, Bind: nil, Logger: slog.New(slog.DiscardHandler),
		Gate: node.GateConfig{Listen: "127.0.0.1:0", Advertise: "", Certificate: cert, StopTimeout: 0, Settings: gate.Settings{Group: "chat", TLS: cert.Serving()}},
		Instances: []node.InstanceConfig{{
			Group: "chat", Address: server.Addr().String(), GRPCAddress: "", Tags: &pb.InstanceTags{}, Version: nil, Variant: "", Open: instance.Open, Capacity: 4, Weight: 1,
			Attach:  instance.Config{Kind: instance.KindTCP, Target: server.Addr().String(), Fence: instance.FenceGate},
			Kill:    func(context.Context, string) error { return nil },
			Metrics: prometheus.NewCounter(prometheus.CounterOpts{Name: "embedder_total"}),
			OnLease: func(c node.LeaseChange) {
				if remaining(c.Until) > 0 && !c.Ended {
					stop()
				}
			},
		}},
	}
	n, err := node.Open(cfg)
	if err != nil {
		return err
	}
	if err := errors.Join(n.Run(ctx), n.Close()); err != nil {
		return err
	}
	var migrated node.Migrated
	migrated, err = node.MigrateLog(cfg.DataDir, node.LogStoreSegments, cfg.Logger)
	fmt.Println("held the lease; migrated from", migrated.From, "to", migrated.To)
	return err
}

func remaining(until node.Instant) time.Duration { return until.Sub(node.Now()) }
