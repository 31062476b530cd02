// SPDX-License-Identifier: Apache-2.0

// Package initdir runs hactl init for the benchmarks, and reads what clients need from its directory.
package initdir

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// The ports that hactl init chooses.
const GRPCPort, GatePort = ":7001", ":8443"

// Subnet returns the start of random loopback addresses. The ports are fixed, so each host needs its own.
func Subnet() string { return fmt.Sprintf("127.%d.%d.", 1+rand.N(254), rand.N(256)) }

// Dir is what hactl init has written.
type Dir struct {
	root string
	// Key is a client's API key. Admin has the cluster's CA and the operator's certificate.
	Key   string
	Admin *tls.Config
}

// Path returns the path of a file in the directory.
func (d Dir) Path(name string) string { return filepath.Join(d.root, name) }

// Write runs hactl init with more arguments. It writes only below parent.
func Write(ctx context.Context, hactl, parent string, args ...string) (Dir, error) {
	d := Dir{root: filepath.Join(parent, "cluster")}
	cmd := exec.CommandContext(ctx, hactl, append([]string{"init", "--dir", d.root}, args...)...)
	cmd.Env = []string{"HACTL_CONFIG=" + filepath.Join(parent, "hactl.yaml")}
	if out, err := cmd.CombinedOutput(); err != nil {
		return d, fmt.Errorf("hactl init: %w: %s", err, out)
	}
	key, keyErr := os.ReadFile(d.Path("client-key"))
	ca, caErr := os.ReadFile(d.Path("ca.pem"))
	admin, adminErr := tls.LoadX509KeyPair(d.Path("admin.pem"), d.Path("admin.key"))
	d.Key, d.Admin = strings.TrimSpace(string(key)), &tls.Config{Certificates: []tls.Certificate{admin}, RootCAs: x509.NewCertPool()}
	d.Admin.RootCAs.AppendCertsFromPEM(ca)
	return d, errors.Join(keyErr, caErr, adminErr)
}

// WriteFleet is Write for the text of a fleet.yaml.
func WriteFleet(ctx context.Context, hactl, parent, text string) (Dir, error) {
	root := filepath.Join(parent, "cluster")
	if err := errors.Join(os.MkdirAll(root, 0o700), os.WriteFile(filepath.Join(root, "fleet.yaml"), []byte(text), 0o600)); err != nil {
		return Dir{}, err
	}
	return Write(ctx, hactl, parent)
}
