// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/base/proc"
	"github.com/hastate/hastate/internal/testutil/exhaustive"
)

// speechServer responds to an upload with its model and the checksum of its file.
type speechServer struct {
	// received counts the uploads that it has read to their end.
	received atomic.Int64
	// release is closed when it may respond to uploads with the header X-Hold.
	release chan struct{}
}

func (s *speechServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodGet && (r.URL.Path == "/v1/models" || r.URL.Path == "/health") {
		fmt.Fprint(w, `{"object":"list","data":[{"id":"whisper"}]}`)
		return
	}
	form, err := r.MultipartReader()
	if err != nil {
		http.NotFound(w, r)
		return
	}
	model := ""
	sum := crc32.NewIEEE()
	for part, err := form.NextRawPart(); err == nil; part, err = form.NextRawPart() {
		if part.FormName() == "model" {
			model += readAll(part)
		} else if _, err := io.Copy(sum, part); err != nil {
			return
		}
	}
	s.received.Add(1)
	if r.Header.Get("X-Hold") != "" {
		select {
		case <-s.release:
		case <-r.Context().Done():
		}
	}
	fmt.Fprint(w, model, " ", sum.Sum32())
}

// speechFleet is a fleet of two speechServers for the model whisper, which has the alias whisper-1.
type speechFleet struct {
	localFleet
	servers [2]*speechServer
	nodes   []*proc.Process
	gate    *proc.Process
	url     string
	// spoolDir is the application gate's TMPDIR.
	spoolDir string
	release  func()
}

func startSpeechFleet(t *testing.T) *speechFleet {
	release := make(chan struct{})
	f := &speechFleet{spoolDir: t.TempDir(), release: sync.OnceFunc(func() { close(release) })}
	var urls []string
	for i := range f.servers {
		f.servers[i] = &speechServer{release: release}
		server := httptest.NewServer(f.servers[i])
		t.Cleanup(server.Close)
		urls = append(urls, strconv.Quote(server.URL))
	}
	f.localFleet = initFleet(t, hactlPath, 2,
		fmt.Sprintf("{whisper: {preset: openai, names: [whisper, whisper-1], urls: [%s]}}", strings.Join(urls, ", ")))
	f.nodes = f.startNodes(t, hanodePath)
	f.gate, f.url = f.startAppGateProcess(t, hanodePath, "TMPDIR="+f.spoolDir)

	eventuallyWithin(t, startTimeout, "both servers", func() error {
		if err := f.upload(t.Context(), recordingUpload{content: []byte("x"), model: "whisper-1"}); err != nil {
			return err
		}
		if f.servers[0].received.Load() == 0 || f.servers[1].received.Load() == 0 {
			return fmt.Errorf("only one server has served, of %d", len(f.servers))
		}
		return nil
	})
	for _, server := range f.servers {
		server.received.Store(0)
	}
	return f
}

// recordingUpload is one way to upload a file.
type recordingUpload struct {
	content   []byte
	model     string
	modelLast bool
	chunked   bool
	// hold makes the server wait for speechFleet.release.
	hold bool
}

// upload fails unless a server gets the file and the name whisper.
func (f *speechFleet) upload(ctx context.Context, u recordingUpload) error {
	const header = "--B\r\nContent-Disposition: form-data; name=%q\r\n\r\n"
	model := fmt.Sprintf(header, "model") + u.model + "\r\n"
	before, after := model+fmt.Sprintf(header, "file"), "\r\n--B--\r\n"
	if u.modelLast {
		before, after = fmt.Sprintf(header, "file"), "\r\n"+model+"--B--\r\n"
	}
	body := io.MultiReader(strings.NewReader(before), bytes.NewReader(u.content), strings.NewReader(after))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, f.url+"/v1/audio/transcriptions", body)
	if err != nil {
		return err
	}
	if !u.chunked {
		req.ContentLength = int64(len(before) + len(u.content) + len(after))
	}
	req.Header.Set("Authorization", "Bearer "+f.key)
	req.Header.Set("Content-Type", "multipart/form-data; boundary=B")
	if u.hold {
		req.Header.Set("X-Hold", "1")
	}

	res, err := f.client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if got, want := readAll(res.Body), fmt.Sprint("whisper ", crc32.ChecksumIEEE(u.content)); got != want {
		return fmt.Errorf("got %s %s, want %s", res.Status, got, want)
	}
	return nil
}

// awaitReceived waits until the servers have read that many uploads.
func (f *speechFleet) awaitReceived(t *testing.T, timeout time.Duration, want int) {
	eventuallyWithin(t, timeout, "the uploads", func() error {
		if got := f.servers[0].received.Load() + f.servers[1].received.Load(); got < int64(want) {
			return fmt.Errorf("the servers have %d of %d", got, want)
		}
		return nil
	})
}

// peakMiB returns the highest resident memory that a process has had.
func peakMiB(t *testing.T, p *proc.Process) int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.Pid()))
	found := regexp.MustCompile(`VmHWM:\s+(\d+) kB`).FindSubmatch(status)
	if found == nil {
		t.Fatalf("process %d has exited: %v", p.Pid(), err)
	}
	peak, _ := strconv.Atoi(string(found[1]))
	return peak >> 10
}

// TestUploads_BoundedMemory keeps all uploads in progress until the last one has reached a server.
// The full amount needs 5 GB of disk space.
func TestUploads_BoundedMemory(t *testing.T) {
	const (
		limitMiB = 300
		timeout  = 10 * time.Minute
	)
	count := exhaustive.Pick(16, 50)
	content := make([]byte, exhaustive.Pick(40_000_000, 100_000_000))
	_, _ = rand.Read(content)
	f := startSpeechFleet(t)

	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer cancel()
	began := time.Now()
	for i := range count {
		u := recordingUpload{content: content, model: "whisper", modelLast: i&1 != 0, chunked: i&2 != 0, hold: true}
		if i&4 != 0 {
			u.model = "whisper-1"
		}
		clients.Go(func() {
			if err := f.upload(ctx, u); err != nil {
				t.Errorf("upload %d: %v", i, err)
				f.servers[0].received.Add(1) // ends the wait for it
			}
		})
	}
	f.awaitReceived(t, timeout, count)
	f.release()
	clients.Wait()

	first, second := f.servers[0].received.Load(), f.servers[1].received.Load()
	t.Logf("%d uploads of %d bytes took %v; the servers got %d and %d",
		count, len(content), time.Since(began), first, second)
	if first == 0 || second == 0 {
		t.Error("the uploads were not balanced")
	}
	gates := map[string]*proc.Process{"the application gate": f.gate}
	for i, node := range f.nodes {
		gates[fmt.Sprint("node ", i+1)] = node
	}
	for name, gate := range gates {
		peak := peakMiB(t, gate)
		t.Logf("%s: peak RSS %d MiB", name, peak)
		if peak >= limitMiB {
			t.Errorf("%s needed %d MiB or more", name, limitMiB)
		}
	}
}

func TestUploads_KilledGateLeavesNoFile(t *testing.T) {
	t.Parallel()
	f := startSpeechFleet(t)
	result := make(chan error, 1)
	go func() {
		result <- f.upload(t.Context(), recordingUpload{content: make([]byte, 40_000_000), model: "whisper", hold: true})
	}()
	f.awaitReceived(t, patience, 1)

	// The gate has the upload in a private file.
	var spooled []string
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", servingProcess(t, f.gate)))
	for _, descriptor := range descriptors {
		target, _ := os.Readlink(descriptor)
		if info, err := os.Stat(descriptor); err == nil && strings.HasPrefix(target, f.spoolDir) {
			spooled = append(spooled, fmt.Sprint(info.Mode(), " ", info.Size() > 39_000_000))
		}
	}
	if got := strings.Join(spooled, ", "); got != "-rw------- true" {
		t.Errorf("the gate's files (mode, and whether it has the upload) are %q", got)
	}

	kill(t, f.gate)
	if err := <-result; err == nil {
		t.Error("the upload has outlived its gate")
	}
	if left, err := os.ReadDir(f.spoolDir); err != nil || len(left) != 0 {
		t.Errorf("the gate has left %v (%v)", left, err)
	}
}
