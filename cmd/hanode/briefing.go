// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/state/serverenv"
	"github.com/hastate/hastate/node"
)

const (
	// serverTLSDir is in the data directory. A container gets it, and not the directory with the
	// node's own key.
	serverTLSDir = "server-tls"
	// copyInterval is how often it is checked for a renewed certificate.
	copyInterval = 10 * time.Second
)

// brief returns what a server of kind grpc is told, and the files to copy if it is a container.
func brief(o config.Options, in node.InstanceConfig) (child.Briefing, certificateCopies) {
	if in.Attach.Kind != adapter.KindGRPC {
		return child.Briefing{}, nil
	}
	group := cmp.Or(in.Group, hastate.DefaultGroup)
	b := child.Briefing{Variables: map[string]string{
		serverenv.Group:     group,
		serverenv.Listen:    in.Attach.Target,
		serverenv.Address:   in.Address,
		serverenv.Endpoints: cmp.Or(o.Advertise, o.Listen),
	}}
	if in.Version != nil {
		b.Variables[serverenv.Model] = in.Version.GetName() + ":" + in.Version.GetVersion()
	}
	if o.TLS.Cert == "" {
		if o.AllowPlaintext {
			b.Variables[serverenv.Plaintext] = "true"
		}
		return b, nil
	}

	// The group's own certificate reaches only its sessions. A process could read the node's
	// anyway, but a container could not.
	run, _ := container.Parse(o.Child.Command) // child.New reports the error
	named := filepath.Join(filepath.Dir(o.TLS.Cert), group)
	files := map[string]string{serverenv.CA: o.TLS.CA}
	if fsutil.IsFile(named+".pem") && fsutil.IsFile(named+".key") {
		files[serverenv.Cert] = named + ".pem"
		files[serverenv.Key] = named + ".key"
	} else if run == nil {
		files[serverenv.Cert] = o.TLS.Cert
		files[serverenv.Key] = o.TLS.Key
	}

	copies := certificateCopies{}
	for name, file := range files {
		if file == "" {
			continue
		}
		b.Variables[name], _ = filepath.Abs(file) // the node has opened it
		if run != nil {
			b.Mount, _ = filepath.Abs(filepath.Join(o.DataDir, serverTLSDir))
			b.Variables[name] = filepath.Join(b.Mount, filepath.Base(file))
			copies[file] = b.Variables[name]
		}
	}
	return b, copies
}

// certificateCopies has the path of each file's copy.
type certificateCopies map[string]string

// follow keeps the copies current until ctx ends.
func (c certificateCopies) follow(ctx context.Context, log *slog.Logger) {
	for len(c) > 0 && retry.Sleep(ctx, copyInterval) == nil {
		c.update(log)
	}
}

func (c certificateCopies) update(log *slog.Logger) {
	for from, to := range c {
		if err := copyIfChanged(from, to); err != nil {
			log.Warn("cannot copy a TLS file for the model server's container", "file", from, "error", err)
		}
	}
}

// copyIfChanged makes the copy readable for any user of the container. On the host, the data
// directory keeps other users out.
func copyIfChanged(from, to string) error {
	data, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	if old, err := os.ReadFile(to); err == nil && bytes.Equal(old, data) {
		return nil
	}
	dir := filepath.Dir(to)
	if err := cmp.Or(
		os.MkdirAll(dir, 0o700),
		os.Chmod(filepath.Dir(dir), 0o700),
	); err != nil { //nolint:gosec // directories
		return err
	}
	return cmp.Or(fsutil.WriteFile(to, data), os.Chmod(to, 0o644), os.Chmod(dir, 0o755)) //nolint:gosec // see above
}
