// SPDX-License-Identifier: Apache-2.0

package apply

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/base/retry"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
	"github.com/hastate/hastate/internal/testutil/memdir"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// runTeamScript imitates the scripts for the directory's copy and for a gate's bundle.
func (m *machine) runTeamScript(script string, args []string, stdin []byte, stdout io.Writer) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch script {
	case copyReadScript:
		_, err = io.WriteString(stdout, factsBegin+"\n"+strings.Join(slices.Collect(maps.Values(m.parts)), ""))
	case copyStoreScript:
		if m.parts == nil {
			m.parts = map[string]string{}
		}
		m.parts[args[0]] = string(stdin)
	case copyPruneScript:
		m.parts = map[string]string{args[0]: m.parts[args[0]]}
	case bundleReadScript:
		_, err = io.WriteString(stdout, factsBegin+"\n"+string(archive(m.bundle)))
	case bundleWriteScript:
		m.bundle, err = readInstalledFiles(string(stdin))
	default:
		err = errors.New("this script is not imitated")
	}
	return err
}

func (m *machine) replaceTrust(stdin []byte) error {
	trust, err := readInstalledFiles(string(stdin))
	files := maps.Clone(m.files)
	maps.Copy(files, trust)
	m.setFiles(files)
	return err
}

// operator has a directory of their own.
type operator struct {
	*site
	name string
	home string
	// overwrite is Options.Overwrite, and reseal is Options.Reseal.
	overwrite, reseal bool
}

func (s *site) newOperator(name string) *operator {
	return &operator{site: s, name: name, home: memdir.New(s.t)}
}

func (o *operator) read(name string) string {
	data, _ := os.ReadFile(filepath.Join(o.home, name)) // the caller compares it
	return string(data)
}

// plan does what hactl does before Inspect.
func (o *operator) plan(file string, purpose Purpose) (Options, error) {
	o.dir = o.home
	must(o.t, os.WriteFile(filepath.Join(o.home, provision.FleetFile), []byte(file), 0o600))
	dir, err := provision.OpenDirectory(o.home)
	must(o.t, err)
	fetched, err := Fetch(
		o.t.Context(),
		Options{standIn: o.run, Progress: ignore, Overwrite: o.overwrite, Reseal: o.reseal},
		dir,
		purpose,
	)
	if err != nil {
		return Options{}, err
	}
	_, err = dir.EnsureOperator(provision.Operator{Name: o.name})
	must(o.t, err)

	options := o.optionsWithoutPlan()
	options.Plan, err = provision.NewPlan(provision.Request{Dir: o.home, Operator: o.name, GuardSecrets: !o.overwrite})
	if err != nil {
		return options, err
	}
	options.Write = options.Plan.Write
	options.Copy = fetched
	options.Operator = o.name
	options.Overwrite = o.overwrite
	return options, nil
}

func (o *operator) applyUntil(ctx context.Context, file string) (steps []Step, err error) {
	options, err := o.plan(file, ToApply)
	if err != nil {
		return nil, err
	}
	r, err := Inspect(ctx, options)
	defer r.Close(ctx) //nolint:staticcheck // Inspect always returns a run
	if err == nil {
		_, err = r.Do(ctx)
	}
	return r.Steps, err
}

func (o *operator) mustApply(file string) []Step {
	o.t.Helper()
	steps, err := o.applyUntil(o.t.Context(), file)
	must(o.t, err)
	return steps
}

func (o *operator) expectRefusal(file string, want ...string) {
	o.t.Helper()
	_, err := o.applyUntil(o.t.Context(), file)
	expectText(o.t, err, want...)
}

func (o *operator) expectNothingToDo(file string) {
	o.t.Helper()
	if steps := o.mustApply(file); len(steps) > 0 {
		o.t.Fatalf("%s has steps left: %+v", o.name, steps)
	}
}

func (o *operator) beginLockout(file string, finish bool) {
	o.t.Helper()
	options, err := o.plan(file, ToApply)
	must(o.t, err)
	lockout, err := options.Plan.NewLockout(finish)
	must(o.t, err)
	must(o.t, lockout.Write())
}

// connectAs returns a client of one host, with NAME.pem and the ca.pem in dir.
func (s *site) connectAs(dir, name, address string) cluster {
	s.t.Helper()
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, name+".pem"), filepath.Join(dir, name+".key"))
	must(s.t, err)
	s.dir = dir
	config, _ := s.adminTLS() // only its CAs are needed
	config.Certificates = []tls.Certificate{pair}
	conn, err := client.Dial(client.Options{
		Endpoints:   []string{address + ":7001"},
		DialOptions: []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(config))},
	})
	must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	return cluster{conn}
}

// expectAccess checks whether the hosts accept a certificate.
func (s *site) expectAccess(dir, name string, want bool) {
	s.t.Helper()
	for _, address := range []string{"10.0.0.1", "10.0.0.3"} {
		conn := s.connectAs(dir, name, address)
		ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Second)
		_, err := call(ctx, conn, pb.NewAuthServiceClient, pb.AuthServiceClient.WhoAmI, &pb.WhoAmIRequest{})
		cancel()
		must(s.t, conn.Close())
		if (err == nil) != want {
			s.t.Fatalf("%s at %s: got %v, want access: %v", name, address, err, want)
		}
	}
}

// serverStarts returns when each model server has started.
func (s *site) serverStarts() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return fmt.Sprint(
		s.machines["10.0.0.1"].nodes["chat-1"].server.started, s.machines["10.0.0.2"].nodes["chat-1"].server.started)
}

func copyOf(t *testing.T, dir string) string {
	t.Helper()
	kept := filepath.Join(memdir.New(t), "kept")
	must(t, os.CopyFS(kept, os.DirFS(dir)))
	return kept
}

// auditTrail returns who has done what, as the admin in a directory sees it.
func (s *site) auditTrail(dir string) (entries []string) {
	s.t.Helper()
	s.settle()
	trail, err := call(s.t.Context(), s.connectAs(dir, "admin", "10.0.0.1"),
		pb.NewAuditServiceClient, pb.AuditServiceClient.ListAudit, &pb.ListAuditRequest{})
	must(s.t, err)
	for _, entry := range trail.GetEntries() {
		entries = append(entries, entry.GetWho()+" "+entry.GetAction()+" "+entry.GetTarget())
	}
	return entries
}

const teamKeys = "keys:\n  default: [client-key]\n"

func TestTeam_TakesTurnsFromFreshClones(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		first := chatFile("v1", "") + teamKeys
		second := first + "  web: [client-key-web]\n"
		ann := s.newOperator("ann")
		ann.mustApply(first)
		started := s.serverStarts()

		bob := s.newOperator("bob")
		bob.expectNothingToDo(first)
		bob.mustApply(second)
		ann.expectRefusal(first, "would undo what bob has applied, which differs in keys.web")
		s.newOperator("ci").expectRefusal(first, "would undo what bob has applied")
		ann.expectNothingToDo(second)
		if key := ann.read("client-key-web"); key == "" || key != bob.read("client-key-web") {
			t.Errorf("ann has the key %q", key)
		}

		// A removal is not undone either.
		ann.mustApply(first)
		bob.expectRefusal(second, "would undo what ann has applied")
		s.newOperator("ci").expectRefusal(second, "would undo what ann has applied")

		// Without its list, the file would still have the default key.
		ann.expectRefusal(chatFile("v1", ""), "'keys: {default: [client-key-2]}'")

		// One host alone has no secret of the directory, and two are enough.
		for _, part := range s.machines["10.0.0.1"].parts {
			if strings.Contains(part, "PRIVATE KEY") || len(s.machines["10.0.0.1"].parts) != 1 {
				t.Errorf("the host has %d parts, such as %.200s", len(s.machines["10.0.0.1"].parts), part)
			}
		}
		s.machines["10.0.0.2"].parts = nil
		carol := s.newOperator("carol")
		expectText(t, carol.mustApply(first), "sealed copy")
		if carol.read("ca.key") != ann.read("ca.key") || s.serverStarts() != started {
			t.Error("the CA has changed, or a server has restarted")
		}
		s.machines["10.0.0.2"].parts = nil
		s.machines["10.0.0.3"].parts = nil
		s.newOperator("dan").expectRefusal(first, "opens with 2 hosts, and only 1")

		expectText(t, s.auditTrail(ann.home), "bob apply revision=2", "ann apply revision=3")
	})
}

func TestFetch_LeavesTheDirectoryOfAResetFleetAlone(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		ann := s.newOperator("ann")
		ann.mustApply(file)
		key := ann.read("ca.key")
		options, err := ann.plan(file, ToApply)
		must(t, err)
		must(t, Reset(t.Context(), options, func(string) error { return nil }))
		s.newOperator("bob").mustApply(file)

		_, err = ann.plan(file, ToRead)
		expectText(t, err, "belongs to a cluster with another CA")
		if ann.read("ca.key") != key {
			t.Error("the CA's key was replaced")
		}
	})
}

func TestFetch_ReplacesADirectoryThatWasNeverApplied(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		ann := s.newOperator("ann")
		options, err := ann.plan(file, ToApply)
		must(t, err)
		must(t, options.Write())
		key := ann.read("ca.key")
		s.newOperator("bob").mustApply(file)

		_, err = ann.plan(file, ToRead)
		must(t, err)
		s.expectAccess(ann.home, "admin", true)
		if key == "" || ann.read("replaced/local.1/ca.key") != key {
			t.Error("the first CA's key was not kept")
		}
	})
}

func TestFetch_SaysWhyAHostIsUnreachable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		delete(s.machines, "10.0.0.2")
		options, err := s.newOperator("ann").plan(chatFile("v1", ""), ToRead)
		must(t, err)
		expectText(t, options.Copy.Unreachable, "10.0.0.2 is unreachable", "No route to host")
	})
}

func TestLockout_EndsAllThatADirectoryHas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1 --certs {certs}", "") + "backup_to: none\napp_gates: [10.0.0.4]\n"
		ann := s.newOperator("ann")
		ann.mustApply(file)
		started := s.serverStarts()
		s.watchAvailability()
		stolen := copyOf(t, ann.home)

		// The first attempt is interrupted after some hosts have their new certificates.
		bob := s.newOperator("bob")
		bob.beginLockout(file, false)
		ctx, cancel := context.WithTimeout(t.Context(), 7*time.Second)
		defer cancel()
		_, err := bob.applyUntil(ctx, file)
		expectText(t, err, "deadline exceeded")
		carol := s.newOperator("carol")
		carol.mustApply(file)
		carol.expectNothingToDo(file)

		for _, role := range auth.Roles() {
			_, err = pki.Issue(stolen, pki.Request{Name: "forged", Role: role, ValidFor: time.Hour, Replace: true})
			must(t, err)
			s.expectAccess(stolen, "forged", false)
		}
		s.expectAccess(stolen, "admin", false)
		s.expectAccess(filepath.Join(stolen, "10.0.0.2"), "10.0.0.2", false)
		s.expectAccess(filepath.Join(stolen, "10.0.0.2/chat-1"), "chat", false)
		s.expectAccess(filepath.Join(stolen, "app-gate"), "gate", true)
		s.expectAccess(filepath.Join(carol.home, "10.0.0.2/chat-1"), "chat", true)
		if got := s.machines["10.0.0.4"].bundle["gate.pem"]; got != carol.read("app-gate/gate.pem") {
			t.Errorf("the application's host has %q", got)
		}

		// A new host joins, and a second lockout keeps the first bundle too.
		file = strings.Replace(file, "witness: 10.0.0.3", "witness: [10.0.0.3, 10.0.0.4]", 1)
		bob.overwrite = true
		bob.mustApply(file)
		carol.beginLockout(file, false)
		carol.mustApply(file)
		s.expectAccess(bob.home, "admin", false)
		s.expectAccess(filepath.Join(stolen, "app-gate"), "gate", true)

		carol.beginLockout(file, true)
		carol.mustApply(file)
		carol.mustApply(file)
		carol.expectNothingToDo(file)
		s.expectAccess(filepath.Join(stolen, "app-gate"), "gate", false)
		s.expectAccess(filepath.Join(carol.home, "app-gate"), "gate", true)
		if trusted := s.machines["10.0.0.1"].files[caFile]; trusted != carol.read(caFile) ||
			len(pki.ParseBundle(trusted)) != 1 || s.serverStarts() != started {
			t.Errorf("a server has restarted, or the host trusts:\n%s", trusted)
		}
	})
}

func TestRebuild_TakesOverAFleetWithoutACopy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "") + teamKeys
		ann := s.newOperator("ann")
		s.dir = ann.home
		// The hosts get no copy. The server's slot is not that of a new fleet.
		must(t, s.apply(t.Context(), strings.Replace(file, "chat:", "old:", 1)))
		must(t, s.apply(t.Context(), file))
		started := s.serverStarts()
		s.watchAvailability()

		// What one host plants does not spread.
		planted := memdir.New(t)
		_, err := pki.Init(planted, time.Hour)
		must(t, err)
		plantedCA := pki.ReadBundle(filepath.Join(planted, caFile)).PEM()
		s.machines["10.0.0.1"].files[caFile] += plantedCA

		bob := s.newOperator("bob")
		_, err = bob.plan(file, ToRead)
		expectText(t, err, "no copy")
		bob.expectRefusal(chatFile("v0", "")+teamKeys, "older than the fleet")
		bob.mustApply(file)
		bob.expectNothingToDo(file)
		if bob.read("client-key") != ann.read("client-key") || s.serverStarts() != started {
			t.Error("the key has changed, or a server has restarted")
		}
		for address, m := range s.machines {
			if strings.Contains(m.files[caFile], plantedCA) {
				t.Error(address, "trusts the planted CA")
			}
		}
		s.expectAccess(filepath.Join(ann.home, "app-gate"), "gate", true)
		options, err := bob.plan(file, ToApply)
		must(t, err)
		_, err = options.Plan.NewLockout(false)
		expectText(t, err, provision.ErrNoNodeCAKey.Error())

		// The first directory brings the first CA's key, and so a lockout keeps the applications.
		bundle := copyOf(t, filepath.Join(ann.home, "app-gate"))
		ann.mustApply(file)
		bob.beginLockout(file, false)
		bob.mustApply(file)
		s.expectAccess(ann.home, "admin", false)
		s.expectAccess(bundle, "gate", true)
	})
}

func TestLockout_RefusesToCutOffAConnectedApplication(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "")
		ann := s.newOperator("ann")
		ann.mustApply(file)
		check := func(finish bool) error {
			options, err := ann.plan(file, ToApply)
			must(t, err)
			r, err := Inspect(t.Context(), options)
			defer r.Close(t.Context()) //nolint:staticcheck // Inspect always returns a run
			must(t, err)
			lockout, err := options.Plan.NewLockout(finish)
			must(t, err)
			return r.CheckLockout(lockout)
		}

		// The certificate was issued in a directory that is gone.
		gone := copyOf(t, ann.home)
		_, err := pki.Issue(gone, pki.Request{Name: "shop", Role: auth.App, ValidFor: time.Hour})
		must(t, err)
		shop := s.connectAs(gone, "shop", "10.0.0.1")
		_, err = call(t.Context(), shop, pb.NewAuthServiceClient, pb.AuthServiceClient.WhoAmI, &pb.WhoAmIRequest{})
		must(t, err)
		expectText(t, check(false), `would be cut off: it uses the certificate "shop"`)

		must(t, os.Rename(filepath.Join(gone, "shop.pem"), filepath.Join(ann.home, "shop.pem")))
		must(t, check(false))
		ann.beginLockout(file, false)
		ann.mustApply(file)
		_, err = call(t.Context(), shop, pb.NewAuthServiceClient, pb.AuthServiceClient.WhoAmI, &pb.WhoAmIRequest{})
		must(t, err)
		expectText(t, check(true), `"shop"`)

		must(t, shop.Close())
		_ = retry.Sleep(t.Context(), time.Minute) // fake time
		must(t, check(true))
	})
}

func TestSealSecret_IsNeededBesidesTheHosts(t *testing.T) {
	t.Setenv("FLEET_SECRET", "the right one of two")
	t.Setenv("OTHER_SECRET", "the wrong one of two")
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1", "") + "seal_secret: {env: FLEET_SECRET}\n"
		s.newOperator("ann").mustApply(file)
		s.newOperator("thief").expectRefusal(chatFile("v1", ""), "another secret")
		s.newOperator("thief").expectRefusal(strings.Replace(file, "FLEET_", "OTHER_", 1), "another secret")
		s.newOperator("bob").expectNothingToDo(file)
	})
}

func TestSealSecret_ChangesOnlyOnPurpose(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		use := func(value string) { must(t, os.WriteFile(secret, []byte(value+" long and random"), 0o600)) }
		s := newSite(t)
		plain := chatFile("v1", "")
		file := plain + "seal_secret: {file: " + secret + "}\n"
		ann := s.newOperator("ann")
		ann.mustApply(plain)
		must(t, os.WriteFile(secret, []byte("short"), 0o600))
		ann.expectRefusal(file, "at least 16 characters")
		use("first")
		expectText(t, ann.mustApply(file), "with the new seal_secret")

		use("typo")
		ann.expectRefusal(file, "another secret")
		ann.expectRefusal(plain, "another secret")
		use("first")
		bob := s.newOperator("bob")
		bob.expectNothingToDo(file)

		use("second")
		ann.reseal = true
		expectText(t, ann.mustApply(file), "with the new seal_secret")
		ann.expectNothingToDo(file)
		use("first")
		bob.expectRefusal(file, "another secret")
		use("second")
		bob.expectNothingToDo(file)

		expectText(t, ann.mustApply(plain), "without a seal_secret")
		s.newOperator("carol").expectNothingToDo(plain)

		// The hosts alone could have made a copy without the secret.
		bob.expectRefusal(file, "sealed without a secret")
		bob.reseal = true
		bob.overwrite = true
		expectText(t, bob.mustApply(file), "with the new seal_secret")
	})
}

func TestRenewal_ReplacesEveryKindOfCertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		file := chatFile("v1 --certs {certs}", "") +
			"backup_to: none\napp_gates: [10.0.0.4, 10.0.0.9]\ncertificate_lifetime: 4m\n"
		ann := s.newOperator("ann")
		ann.expectRefusal(file, "10.0.0.9 did not get the gate's bundle")
		started := s.serverStarts()
		delivered := func() []string {
			files := s.machines["10.0.0.1"].files
			return []string{
				files["10.0.0.1.pem"], files["chat-1/10.0.0.1-chat-1.pem"], files["chat-1/chat.pem"],
				s.machines["10.0.0.4"].bundle["gate.pem"],
			}
		}

		before := delivered()
		_ = retry.Sleep(t.Context(), 150*time.Second) // fake time
		ann.mustApply(strings.Replace(file, ", 10.0.0.9", "", 1))
		for i, text := range delivered() {
			if cmp.Or(text, before[i]) == before[i] || time.Until(pki.ParseBundle(text)[0].NotAfter) > 4*time.Minute {
				t.Errorf("certificate %d was not renewed for 4 minutes", i)
			}
		}
		who, err := auth.FromCertificate(pki.ParseBundle(delivered()[2])[0])
		if err != nil || who.Role != auth.App || !slices.Equal(who.Groups, []string{"chat"}) {
			t.Errorf("the server is %+v: %v", who, err)
		}
		if s.serverStarts() != started {
			t.Error("a server has restarted")
		}
	})
}
