// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

const exitDenied = 5

// newRoleAuthority returns a CA that also issues certificates with roles.
func newRoleAuthority(t *testing.T) *authority {
	t.Helper()
	ca := newAuthority(t)
	key, err := x509.MarshalPKCS8PrivateKey(ca.key)
	if err != nil {
		t.Fatal(err)
	}
	ca.write("ca.key", "PRIVATE KEY", key)
	return ca
}

// issueRole writes, or overwrites, the certificate of name.
func (a *authority) issueRole(name string, role auth.Role, groups ...string) {
	a.t.Helper()
	_, err := pki.Issue(a.dir, pki.Request{Name: name, Role: role, Groups: groups, ValidFor: time.Hour, Replace: true})
	if err != nil {
		a.t.Fatal(err)
	}
}

func (a *authority) pemOf(name string) string { return filepath.Join(a.dir, name+".pem") }
func (a *authority) keyOf(name string) string { return filepath.Join(a.dir, name+".key") }

func (a *authority) flagsOf(name string) []string {
	return []string{"--tls-ca", a.file, "--tls-cert", a.pemOf(name), "--tls-key", a.keyOf(name)}
}

// reloading reads the certificate of name for each new connection.
func (a *authority) reloading(name string) *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(a.cert)
	return &tls.Config{
		RootCAs:    roots,
		MinVersion: tls.VersionTLS13,
		NextProtos: []string{"h2"},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := tls.LoadX509KeyPair(a.pemOf(name), a.keyOf(name))
			return &pair, err
		},
	}
}

func (a *authority) dialAs(name string) []grpc.DialOption {
	return []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(a.reloading(name)))}
}

// appendLoad appends to one session through each node and reads it back. Any error fails the test.
type appendLoad struct {
	t     *testing.T
	done  []atomic.Int64 // by worker
	ended atomic.Bool
	group sync.WaitGroup
}

func startAppendLoad(t *testing.T, endpoints []string, dial []grpc.DialOption) *appendLoad {
	t.Helper()
	l := &appendLoad{t: t, done: make([]atomic.Int64, len(endpoints))}
	for i := range endpoints {
		c, err := client.Dial(client.Options{
			Endpoints:   append(append([]string{}, endpoints[i:]...), endpoints[:i]...),
			DialOptions: dial,
		})
		if err != nil {
			t.Fatal(err)
		}
		l.group.Go(func() {
			defer func() { _ = c.Close() }()
			for !l.ended.Load() {
				if err := appendAndRead(c.Sessions("load"), i, l.done[i].Load()); err != nil {
					t.Errorf("worker %d, request %d: %v", i, l.done[i].Load(), err)
					return
				}
				l.done[i].Add(1)
			}
		})
	}
	t.Cleanup(l.stop)
	return l
}

func appendAndRead(sessions *client.Sessions, worker int, n int64) error {
	const perSession = 1000
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	id, offset := fmt.Sprintf("%d-%d", worker, n/perSession), uint64(n%perSession)
	if _, err := sessions.Append(ctx, &pb.AppendRequest{Id: id, Offset: offset, Data: []byte{'x'}}); err != nil {
		return err
	}
	s, err := sessions.Get(ctx, id, pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
	if err == nil && uint64(len(s.GetValue())) != offset+1 {
		err = fmt.Errorf("session %s has %d bytes, want %d", id, len(s.GetValue()), offset+1)
	}
	return err
}

// progresses waits until every worker has completed more requests.
func (l *appendLoad) progresses(after string) {
	l.t.Helper()
	for i := range l.done {
		want := l.done[i].Load() + 20
		eventually(l.t, "requests after "+after, func() error {
			if l.t.Failed() {
				l.t.Fatalf("failed after %s", after)
			}
			if got := l.done[i].Load(); got < want {
				return fmt.Errorf("worker %d: %d of %d", i, got, want)
			}
			return nil
		})
	}
}

func (l *appendLoad) stop() {
	l.ended.Store(true)
	l.group.Wait()
}

// TestUpgradeToRoles takes a loaded cluster whose certificates have no roles to enforced roles. No
// request may fail.
func TestUpgradeToRoles(t *testing.T) {
	t.Parallel()
	ca := newRoleAuthority(t)
	for _, name := range []string{"n1", "n2", "n3", "legacy", "app"} {
		ca.issue(name)
	}
	ca.issueRole("admin", auth.Admin)
	c := newCluster(t, options{
		dirs:     level1Dirs(t),
		nodeArgs: ca.flagsOf,
		dial:     ca.dialAs("admin"),
	})
	all := hactl{t: t, flags: []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	legacy, admin := all.with(ca.flagsOf("legacy")...), all.with(ca.flagsOf("admin")...)
	load := startAppendLoad(t, c.endpoints(), ca.dialAs("app"))
	load.progresses("the start")
	legacy.ok("snapshot", "save", filepath.Join(t.TempDir(), "backup"))
	if out := legacy.ok("status"); !strings.Contains(out, "warning: certificates without a role") {
		t.Errorf("no warning in:\n%s", out)
	}

	retired := swapToRoles(c, ca)
	admin.ok("auth", "enforce") // the open connections still have the old certificates
	load.progresses("enforcing roles")
	for _, file := range retired {
		admin.ok("auth", "revoke", "--force", file)
		load.progresses("revoking " + filepath.Base(file))
	}
	load.stop()
	if r := legacy.run("status"); r.code != exitDenied || !strings.Contains(r.stderr, "has no role") {
		t.Errorf("without a role: %v", r)
	}
	eventually(t, "a healthy cluster", func() error {
		r := admin.run("status")
		if r.code != 0 || strings.Contains(r.stdout, "warning:") || !strings.Contains(r.stdout, "3 of 3 reachable") {
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// swapToRoles overwrites the certificates of the app and the nodes, and waits until the nodes have
// reloaded them. It returns copies of the nodes' old certificates.
func swapToRoles(c *cluster, ca *authority) (retired []string) {
	ca.issueRole("app", auth.App, "load")
	for _, h := range c.hosts {
		retired = append(retired, ca.pemOf("old-"+h.id))
		old, err := os.ReadFile(ca.pemOf(h.id))
		if err == nil {
			err = os.WriteFile(ca.pemOf("old-"+h.id), old, 0o600)
		}
		if err != nil {
			c.t.Fatal(err)
		}
		ca.issueRole(h.id, auth.Node)
	}
	for _, h := range c.hosts {
		eventually(c.t, "the new certificate of "+h.id, func() error {
			if !strings.Contains(h.node.Tail(), "loaded a new tls certificate") {
				return fmt.Errorf("not in its log")
			}
			return nil
		})
	}
	return retired
}

// TestRoles_Hactl runs each command with the least role that allows it, and with one that does not.
func TestRoles_Hactl(t *testing.T) {
	t.Parallel()
	ca := newRoleAuthority(t)
	for name, role := range map[string]auth.Role{
		"n1":       auth.Node,
		"n2":       auth.Node,
		"n3":       auth.Node,
		"admin":    auth.Admin,
		"operator": auth.Operator,
		"reader":   auth.Reader,
		"lost":     auth.Reader,
	} {
		ca.issueRole(name, role)
	}
	ca.issueRole("app", auth.App, "default")
	c := newCluster(t, options{
		models:   true,
		nodeArgs: ca.flagsOf,
		dial:     ca.dialAs("reader"),
		modelArgs: []string{
			"--hastate-ca", ca.file, "--hastate-cert", ca.pemOf("app"), "--hastate-key", ca.keyOf("app"),
		},
	})
	c.serves()
	all := hactl{t: t, flags: []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	archive := filepath.Join(t.TempDir(), "archive")
	for _, step := range []struct{ command, allowed, denied, output string }{
		{"auth whoami", "app", "", "groups: default"},
		{"primary", "app", "", "default"},
		{"watch --count 1", "app", "", "default"},
		{"group list", "app", "", "default"},
		{"session put s secret", "app", "operator", "s"},
		{"session get s --value", "app", "reader", "secret"},
		{"session list", "app", "reader", "REV"},
		{"session delete s", "app", "reader", "1 deleted"},
		{"status", "reader", "app", "3 of 3 reachable"},
		{"member list", "reader", "app", "n3"},
		{"history", "reader", "app", "initial"},
		{"group show default", "reader", "", "default"},
		{"model register llama:v1 --digest sha256:" + strings.Repeat("1", 64), "operator", "reader", "llama"},
		{"model list", "reader", "app", "llama"},
		{"group pause default", "operator", "reader", "default"},
		{"group resume default", "operator", "app", "default"},
		{"switchover", "operator", "reader", "serving"},
		{"group set spare --drain 1s --yes", "operator", "reader", "spare"},
		{"group delete spare --yes", "operator", "reader", "spare"},
		{"session purge --label user=42 --wait", "operator", "app", ""},
		{"auth revoke " + ca.pemOf("lost"), "admin", "operator", "revoked"},
		{"snapshot save " + archive, "admin", "reader", "bytes"},
		{"auth revoked", "admin", "operator", "lost"},
		{"auth unrevoke " + ca.pemOf("lost"), "admin", "operator", "no longer revoked"},
		{"snapshot restore --yes " + archive, "admin", "operator", "restored"},
		{"audit", "admin", "operator", "Switchover"},
		{"leader transfer", "admin", "operator", ""},
	} {
		args := strings.Fields(step.command)
		if step.denied != "" {
			r := all.with(ca.flagsOf(step.denied)...).run(args...)
			if r.code != exitDenied ||
				!strings.Contains(r.stderr, "needs the role "+step.allowed) ||
				strings.Contains(r.stderr, "rpc error") {
				t.Errorf("as %s: %v", step.denied, r)
			}
		}
		r := all.with(ca.flagsOf(step.allowed)...).run(args...)
		if r.code != 0 || !strings.Contains(r.stdout, step.output) {
			t.Errorf("as %s: %v", step.allowed, r)
		}
	}
	refused(t, nil, node("admin", t.TempDir(), ca.flagsOf("admin")...), exitUsage,
		"has the role admin, but a node needs the role node")
}
