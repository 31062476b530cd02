// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/hastate/hastate/internal/backup/backupstore"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// sample reads one series from a node's metrics.
func (h *host) sample(ctx context.Context, series string) (float64, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+h.web+"/metrics", http.NoBody)
	if err != nil {
		return 0, err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, series+" "); ok {
			return strconv.ParseFloat(strings.TrimSpace(value), 64)
		}
	}
	return 0, errors.Join(fmt.Errorf("%s has no metric %s", h.id, series), err)
}

// backupSays runs a backup command, which may report progress, and looks for a text in its output.
func (h hactl) backupSays(text string, args ...string) {
	h.t.Helper()
	if r := h.run(append([]string{"backup"}, args...)...); r.code != 0 || !strings.Contains(r.stdout, text) {
		h.t.Fatalf("want %q: %v", text, r)
	}
}

// holds checks the value of a session.
func (c *cluster) holds(id, want string) {
	c.t.Helper()
	got, err := c.client.Sessions("").Get(within(c.t), id, pb.ReadLevel_READ_LEVEL_UNSPECIFIED)
	if string(got.GetValue()) != want {
		c.t.Fatalf("session %s is %q (%v), want %q", id, got.GetValue(), err, want)
	}
}

// backupRig is a cluster that backs up to MinIO every second.
type backupRig struct {
	*cluster
	minio    *s3Server
	store    *backupstore.Store
	hactl    hactl
	identity string
	// onPart is called once, before the second part of an upload is passed on to MinIO.
	onPart atomic.Pointer[func()]
}

const backupsKept = 3

func newBackupRig(t *testing.T) *backupRig {
	t.Helper()
	r := &backupRig{minio: startMinIO(t)}
	target := &url.URL{Scheme: "http", Host: r.minio.address}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) { panic(http.ErrAbortHandler) }
	front := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Query().Get("partNumber") == "2" {
			if hook := r.onPart.Swap(nil); hook != nil {
				(*hook)()
			}
		}
		proxy.ServeHTTP(w, req)
	}))
	t.Cleanup(front.Close)
	var recipient string
	recipient, r.identity = newAgeKey(t)
	var err error
	r.store, err = backupstore.Open(backupstore.Config{
		Location: r.minio.location("prod"),
		Endpoint: target.String(),
		Region:   s3Region,
	})
	if err != nil {
		t.Fatal(err)
	}
	r.cluster = newCluster(t, options{models: true, nodeArgs: func(string) []string {
		return []string{
			"--backup-to", r.store.String(), "--backup-every", "1s", "--backup-keep", strconv.Itoa(backupsKept),
			"--backup-recipients", recipient,
			"--s3-endpoint", front.URL, "--s3-region", s3Region,
		}
	}})
	r.hactl = hactl{t, []string{"--endpoints", strings.Join(r.endpoints(), ",")}}
	return r
}

func (r *backupRig) put(id string, value []byte) uint64 {
	r.t.Helper()
	res, err := r.client.Sessions("").Put(within(r.t), &pb.PutRequest{Session: &pb.Session{Id: id, Value: value}})
	if err != nil {
		r.t.Fatal(err)
	}
	return res.GetRevision()
}

// settled waits until the newest backup has a revision, and only good backups within the retention
// limit are left.
func (r *backupRig) settled(revision uint64) (list []backupstore.Backup) {
	r.t.Helper()
	eventually(r.t, fmt.Sprintf("a backup of revision %d", revision), func() (err error) {
		if list, err = r.store.List(r.t.Context(), ""); err != nil {
			return err
		}
		if len(list) == 0 || len(list) > backupsKept || list[0].Revision < revision ||
			slices.ContainsFunc(list, func(b backupstore.Backup) bool { return b.Status != backupstore.Good }) {
			return fmt.Errorf("the store has %+v", list)
		}
		return nil
	})
	return list
}

// idle waits until the newest backup has been found current after it was taken, and returns it.
func (r *backupRig) idle(revision uint64) (b backupstore.Backup) {
	r.t.Helper()
	eventually(r.t, "a skipped backup", func() error {
		b = r.settled(revision)[0]
		if !b.Current.After(b.Created) {
			return fmt.Errorf("the newest is %+v", b)
		}
		return nil
	})
	return b
}

func (r *backupRig) overwrite(name string, content []byte) {
	r.t.Helper()
	_, err := r.minio.client.PutObject(
		within(r.t), s3Bucket, "prod/"+name, bytes.NewReader(content), int64(len(content)), minio.PutObjectOptions{},
	)
	if err != nil {
		r.t.Fatal(err)
	}
}

func TestBackups_MinIO(t *testing.T) {
	t.Parallel()
	r := newBackupRig(t)
	r.overwrite("hastate-notes.txt", []byte("foreign"))
	for i := range backupsKept + 1 {
		r.settled(r.put("s", []byte{byte(i)}))
	}
	if list := r.settled(0); len(list) != backupsKept {
		t.Fatalf("retention left %+v", list)
	}
	r.skipsOnlyLeases()
	r.survivesKilledStore()
	r.hactl.backupSays("read back", "now")
	r.hactl.says([]string{"good", ".snap.zst.age"}, "backup", "list")
	r.hactl.backupSays("checksum ok", "verify")
	r.restoresPastCorruptNewest()
	_, err := r.minio.client.StatObject(within(t), s3Bucket, "prod/hastate-notes.txt", minio.StatObjectOptions{})
	if err != nil {
		t.Errorf("the foreign object: %v", err)
	}
	if strings.Contains(r.tails(), s3Secret) {
		t.Error("the secret key is in a log")
	}
}

func (r *backupRig) skipsOnlyLeases() {
	before := r.idle(r.put("s", nil))
	// An audit entry takes no revision.
	r.hactl.run("member", "promote", "nobody")
	eventually(r.t, "a backup with the audit entry", func() error {
		if r.settled(0)[0].Name == before.Name {
			return errors.New("no new backup")
		}
		return nil
	})
	old := r.leader()
	r.hactl.ok("leader", "transfer")
	r.idle(r.put("s", []byte("under the next leader")))
	eventually(r.t, "the age on the new leader only", func() error {
		if _, err := old.sample(r.t.Context(), "hastate_backup_age_seconds"); err == nil && old != r.leader() {
			return errors.New("a follower reports an age")
		}
		age, err := r.leader().sample(r.t.Context(), "hastate_backup_age_seconds")
		if err == nil && age > patience.Seconds() {
			err = fmt.Errorf("age %v", age)
		}
		return err
	})
}

func (r *backupRig) survivesKilledStore() {
	reached, killed := make(chan struct{}), make(chan struct{})
	hook := func() {
		close(reached)
		select {
		case <-killed:
		case <-r.t.Context().Done():
		}
	}
	r.onPart.Store(&hook)
	for i := range 160 { // more than one part
		value := make([]byte, 64<<10)
		_, _ = rand.Read(value)
		r.put(fmt.Sprint("large", i), value)
	}
	select {
	case <-reached:
	case <-within(r.t).Done():
		r.t.Fatal("no upload had a second part")
	}
	interrupted, err := r.store.List(within(r.t), "")
	if err != nil || interrupted[0].Status != backupstore.Incomplete || r.uploads(interrupted[0].Name) != 1 {
		r.t.Fatalf("during the upload: %+v, %v", interrupted, err)
	}
	r.minio.stop()
	close(killed)
	eventually(r.t, "a problem in status", func() error {
		if got := r.hactl.run("status"); !strings.Contains(got.stdout+got.stderr, "backups to s3://backups/prod fail") {
			return errors.New(got.String())
		}
		return nil
	})
	leader := r.leader()
	if n, err := leader.sample(within(r.t), "hastate_backup_failures_total"); n == 0 {
		r.t.Errorf("no failure was counted: %v", err)
	}
	if got := r.hactl.run("backup", "now"); got.code != 1 || !strings.Contains(got.stderr, "s3://backups/prod") {
		r.t.Errorf("while the store is down: %v", got)
	}
	// A failover does not need the store, and the next leader cleans up.
	kill(r.t, leader.node)
	r.leader(leader)
	revision := r.put("s", []byte("while the store is down"))
	r.startNode(leader)
	r.minio.start()
	r.ready(3)
	r.serving(0)
	r.settled(revision)
	if n := r.uploads(interrupted[0].Name); n != 0 {
		r.t.Errorf("%d multipart uploads were not aborted", n)
	}
}

func (r *backupRig) uploads(name string) (n int) {
	for u := range r.minio.client.ListIncompleteUploads(within(r.t), s3Bucket, "prod/"+name, true) {
		if u.Err != nil {
			r.t.Fatal(u.Err)
		}
		n++
	}
	return n
}

func (r *backupRig) restoresPastCorruptNewest() {
	r.settled(r.put("s", []byte("older")))
	newest := r.put("s", []byte("newest"))
	r.idle(newest)
	// Without a schedule, the corrupt backup is not replaced.
	for _, h := range r.hosts {
		kill(r.t, h.node)
		h.nodeArgs = h.nodeArgs[:slices.Index(h.nodeArgs, "--backup-to")]
	}
	list, err := r.store.List(within(r.t), "")
	if err != nil {
		r.t.Fatal(err)
	}
	for _, b := range list {
		if b.Revision >= newest {
			r.overwrite(b.Name, make([]byte, b.Bytes))
		}
	}
	from := append([]string{"--from", r.store.String()}, r.minio.flags()...)
	with := func(key string, args ...string) []string {
		return slices.Concat([]string{"backup"}, args, from, []string{"--backup-identity-file", key})
	}
	r.hactl.says([]string{list[0].Name}, append([]string{"backup", "list"}, from...)...)
	var report struct{ Backups []struct{ OK bool } }
	got := r.hactl.run(with(r.identity, "verify", "--all", "-o", "json")...)
	err = json.Unmarshal([]byte(got.stdout), &report)
	if err != nil || got.code != 1 || report.Backups[0].OK || !report.Backups[len(report.Backups)-1].OK {
		r.t.Fatalf("%v: %v", err, got)
	}
	for _, h := range r.hosts {
		r.startNode(h)
	}
	r.leader()
	_, wrong := newAgeKey(r.t)
	if got := r.hactl.run(with(wrong, "restore", "--yes")...); got.code != 1 ||
		!strings.Contains(got.stderr, "another key") {
		r.t.Fatalf("with a wrong key: %v", got)
	}
	r.holds("s", "newest")
	if got := r.hactl.run(with(r.identity, "restore", "--yes")...); got.code != 0 ||
		!strings.Contains(got.stderr, "corrupt") {
		r.t.Fatalf("restore: %v", got)
	}
	r.holds("s", "older")
	r.hactl.fails(1, []string{"--backup-to"}, "backup", "now")
}

// Backups go to a directory and come back through the leader, without purged sessions.
func TestBackups_Directory(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	c := newCluster(t, options{
		nodeArgs: func(string) []string { return []string{"--backup-to", dir, "--backup-every", "0 0 1 1 *"} },
	})
	h := hactl{t, []string{"--endpoints", strings.Join(c.endpoints(), ",")}}
	h.ok("session", "put", "kept", "before")
	h.ok("session", "put", "purged", strings.Repeat("private-42 ", 200), "--label", "user=42")
	archive := func() (name string, plain []byte) {
		name, _ = h.json("backup", "now")["name"].(string)
		store, err := backupstore.Open(backupstore.Config{Location: dir})
		var out bytes.Buffer
		if err == nil {
			_, err = store.Read(within(t), backupstore.Backup{Name: name}, &out, nil)
		}
		if err != nil {
			t.Fatal(err)
		}
		return name, out.Bytes()
	}
	if _, plain := archive(); !bytes.Contains(plain, []byte("private-42")) {
		t.Fatal("the first backup lacks the session")
	}
	h.ok("session", "purge", "--label", "user=42")
	name, plain := archive()
	if bytes.Contains(plain, []byte("private-42")) {
		t.Error("a backup after a purge has the purged session")
	}
	h.ok("session", "put", "kept", "after")
	h.backupSays(name+": ok", "verify", "--all")
	h.fails(1, []string{"not found"}, "backup", "verify", "../node.json")
	if got := h.run("backup", "restore", name); got.code != 2 {
		t.Errorf("without --yes: %v", got)
	}
	if got := h.run("backup", "restore", "--yes"); got.code != 0 {
		t.Fatal(got)
	}
	c.holds("kept", "before")
	err := os.WriteFile(filepath.Join(dir, "hastate-20200101T000000.000Z-predecessor-1-00000000.snap.zst"), nil, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	h.backupSays(name+": ok", "verify", "--all")
	h.fails(2, []string{"several clusters"}, "backup", "restore", "--yes")
}
