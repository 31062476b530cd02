// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/confine"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/state/serverenv"
	"github.com/hastate/hastate/node"
)

const (
	// serverTLSDir is in the data directory. A container or a confined server gets it, and not the
	// directory with the node's own key.
	serverTLSDir = "server-tls"
	// copyInterval is how often it is checked for a renewed certificate.
	copyInterval = 10 * time.Second
)

// brief returns what a server of kind grpc is told, and the files to copy for it. It is never told of
// the node's certificate, which would make it an administrator.
func brief(o config.Options, in node.InstanceConfig) (child.Briefing, certificateCopies, error) {
	if in.Attach.Kind != adapter.KindGRPC {
		return child.Briefing{}, nil, nil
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
	if o.TLS.Cert == "" && o.AllowPlaintext {
		b.Variables[serverenv.Plaintext] = "true"
	}
	files, err := serverTLSFiles(o, group)
	if err != nil {
		return b, nil, err
	}

	// A confined server would lose a file in a hidden or frozen directory at its renewal.
	run, _ := container.Parse(o.Child.Command) // child.New reports the error
	confined := confinementOf(o) != nil
	copyDir := absolute(filepath.Join(o.DataDir, serverTLSDir))
	copies := certificateCopies{}
	for name, file := range files {
		b.Variables[name] = absolute(file)
		// "hanode install" keeps these readable for their server.
		isInstalled := confine.Within(absolute(file), config.Dir) && len(o.Child.Hide) == 0
		if run != nil || confined && !isInstalled {
			b.Variables[name] = filepath.Join(copyDir, filepath.Base(file))
			copies[file] = b.Variables[name]
		}
	}
	if run != nil && len(copies) > 0 {
		b.Mount = copyDir
	}

	for _, name := range []string{serverenv.Endpoints, serverenv.CA, serverenv.Cert, serverenv.Key} {
		if own, isSet := serverVariable(o, name); isSet {
			b.Variables[name] = own
		}
	}
	return b, copies, nil
}

// serverTLSFiles returns the CA and the group's own certificate, by the names of their variables.
func serverTLSFiles(o config.Options, group string) (map[string]string, error) {
	files := map[string]string{}
	if o.TLS.Cert == "" {
		return files, nil
	}
	if o.TLS.CA != "" {
		files[serverenv.CA] = o.TLS.CA
	}
	if _, hasItsOwn := serverVariable(o, serverenv.Cert); hasItsOwn {
		return files, nil
	}

	dir := filepath.Dir(o.TLS.Cert)
	named := filepath.Join(dir, group)
	if isNodeCertificate(named+".pem", o) {
		return nil, fmt.Errorf("%s.pem is a node's certificate, which no model server may have: "+
			"give the node's files another name, and run 'hactl cert issue %s --role app --group %[2]s'", named, group)
	}
	if fsutil.IsFile(named+".pem") && fsutil.IsFile(named+".key") {
		files[serverenv.Cert] = named + ".pem"
		files[serverenv.Key] = named + ".key"
		return files, nil
	}

	// A container may have a certificate in its own options, and the example server has flags for one.
	run, _ := container.Parse(o.Child.Command) // child.New reports the error
	if isExample := slices.Index(o.Child.Command, "textserver") == 1; run != nil || isExample {
		return files, nil
	}
	advice := fmt.Sprintf(
		"run 'hactl cert issue %s --role app --group %[1]s', and put %[1]s.pem and %[1]s.key into %s. "+
			"If it needs none, add '%s=' to the node's environment",
		group,
		absolute(dir),
		serverenv.Cert,
	)
	if o.InFleet() {
		advice = "run 'hactl apply' once without --package, which issues one"
	}
	return nil, errors.New(
		"the model server needs a certificate of its own, because it does not get the node's: " + advice,
	)
}

// isNodeCertificate reports whether a file has this node's certificate, or one with the role node.
func isNodeCertificate(file string, o config.Options) bool {
	theirs := pki.ReadBundle(file)
	own := pki.ReadBundle(o.TLS.Cert)
	return len(theirs) > 0 && (auth.HasNodeRole(theirs[0]) || len(own) > 0 && theirs[0].Equal(own[0]))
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
			log.Warn("cannot copy a TLS file for the model server", "file", from, "error", err)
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
