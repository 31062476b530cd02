// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/weights"
	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/wait"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// readyServer reports once that it is ready.
type readyServer struct {
	adapter.Instance
	model *pb.ModelRef
}

func (s readyServer) Watch(_ context.Context, report func(adapter.Status)) error {
	report(adapter.Status{State: pb.InstanceState_INSTANCE_STATE_READY, Model: s.model})
	return nil
}

// host has weights, a server's process, and a node's data directory.
type host struct {
	t      *testing.T
	dir    string
	cfg    Config
	server *exec.Cmd
	edit   string
	model  *pb.ModelRef
}

func newHost(t *testing.T) *host {
	t.Helper()
	h := &host{t: t, dir: t.TempDir()}
	h.cfg = Config{
		Attach: adapter.Config{Kind: adapter.KindHTTP},
		File:   filepath.Join(t.TempDir(), "weights.json"),
		Edit:   func() string { return h.edit },
		Logger: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	t.Cleanup(h.stop)
	return h
}

func (h *host) check(err error) {
	h.t.Helper()
	if err != nil {
		h.t.Fatal(err)
	}
}

func (h *host) path(name string) string { return filepath.Join(h.dir, name) }

func (h *host) write(name string, seed uint64) {
	h.check(os.MkdirAll(filepath.Dir(h.path(name)), 0o750))
	h.check(os.WriteFile(h.path(name), gguf.Tiny(seed), 0o600))
}

// start replaces the server by a process that has a listener, and a model in its command. It returns
// when a file that is changed counts as newer.
func (h *host) start(model string) {
	h.stop()
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	h.check(err)
	socket, err := listener.File()
	h.check(err)
	h.cfg.Address = listener.Addr().String()
	h.server = exec.CommandContext(h.t.Context(), "sh", "-c", "read line", "--model", model)
	h.server.Dir = h.dir
	h.server.ExtraFiles = []*os.File{socket}
	_, err = h.server.StdinPipe()
	h.check(errors.Join(err, h.server.Start(), socket.Close(), listener.Close()))

	started := processOf(h.server.Process.Pid).started
	wait.Until(h.t, time.Minute, func() error {
		h.check(os.WriteFile(h.path("clock"), []byte{0}, 0o600))
		if !changedSince(h.path("clock"), started.Add(tick)) {
			return errors.New("the server has only just started")
		}
		return nil
	})
}

func (h *host) stop() {
	if h.server != nil {
		_ = h.server.Process.Kill() // the end of the test may have done that
		_ = h.server.Wait()
	}
}

// identify runs a new node until it has reported the server as ready, and returns the identity.
func (h *host) identify() weights.Model {
	var id weights.Identity
	h.cfg.OnChange = func(next weights.Identity) { id = next }
	w := New(readyServer{model: h.model}, h.cfg)
	w.patience = time.Minute
	ctx, cancel := context.WithCancel(h.t.Context())
	var running sync.WaitGroup
	running.Go(func() { _ = w.Run(ctx) })
	h.check(w.Watch(ctx, func(adapter.Status) { cancel() }))
	running.Wait()
	return id.For("")
}

func TestWatcher_KeepsTheWeightsThatWereLoaded(t *testing.T) {
	h := newHost(t)
	h.write("chat.gguf", 1)
	h.start("chat.gguf")
	loaded := h.identify()
	if loaded.Name != "chat.gguf" || loaded.Files == "" {
		t.Fatalf("got %+v", loaded)
	}

	h.write("chat.gguf", 2)
	if got := h.identify(); got != loaded {
		t.Errorf("after a restart of the node, the server has %+v, want %+v", got, loaded)
	}
	h.start("chat.gguf")
	if got := h.identify(); !got.Differs(loaded) {
		t.Errorf("after its own restart, the server has %+v", got)
	}
}

func TestWatcher_TrustsNoFileThatIsNewerThanTheServer(t *testing.T) {
	for name, c := range map[string]struct {
		change func(h *host)
		known  bool
	}{
		"a stray file": {func(h *host) { h.write("v1/other.gguf", 2) }, true},
		"overwritten, with its old time": {func(h *host) {
			h.write("v1/chat.gguf", 2)
			h.check(os.Chtimes(h.path("v1/chat.gguf"), time.Unix(0, 0), time.Unix(0, 0)))
		}, false},
		"another link": {func(h *host) {
			h.check(errors.Join(os.Remove(h.path("current")), os.Symlink("v2", h.path("current"))))
		}, false},
		"another directory": {func(h *host) {
			h.check(errors.Join(os.Remove(h.path("current")), os.Rename(h.path("v2"), h.path("current"))))
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			h := newHost(t)
			h.write("v1/chat.gguf", 1)
			h.write("v2/chat.gguf", 2)
			h.check(os.Symlink("v1", h.path("current")))
			h.start(h.path("current/chat.gguf"))
			c.change(h)
			if got := h.identify(); (got.Files != "") != c.known {
				t.Errorf("got %+v", got)
			}
		})
	}
}

func TestWatcher_AnEditedPathIsOnPurposeOnceItIsApplied(t *testing.T) {
	h := newHost(t)
	h.write("v1.gguf", 1)
	h.write("v2.gguf", 2)
	h.start("v1.gguf")
	before := h.identify()

	h.edit = "2-abc"
	h.start("v2.gguf")
	if got := h.identify(); !got.Differs(before) {
		t.Errorf("during the edit, %+v counts as %+v", got, before)
	}
	h.edit = ""
	if got := h.identify(); got.Name != "v2.gguf" || got.Differs(before) {
		t.Errorf("after the edit, the server has %+v", got)
	}
}

// launched is a server that its node has started.
type launched struct {
	pid     int
	command []string
}

func (l launched) Launched() (int, []string) { return l.pid, l.command }

func (launched) WorkersWeights(context.Context, string) []string { return nil }

// head is a server with one further rank.
type head struct {
	launched
	worker launched
}

func (h head) WorkersWeights(ctx context.Context, kind string) []string {
	return []string{OfWorker(ctx, kind, h.worker.pid, h.worker.command)}
}

func TestWatcher_ComparesTheWorkersWeights(t *testing.T) {
	identify := func(workersSeed uint64) weights.Model {
		launch := func(h *host, seed uint64) launched {
			h.write("model.gguf", seed)
			h.start(h.path("model.gguf"))
			return launched{h.server.Process.Pid, []string{"run", "--model", h.path("model.gguf")}}
		}
		h := newHost(t)
		h.cfg.Launcher = head{launch(h, 1), launch(newHost(t), workersSeed)}
		return h.identify()
	}
	right := identify(1)
	if same := identify(1); right.Differs(same) {
		t.Errorf("%+v differs from %+v", right, same)
	}
	wrong := identify(2)
	if !right.Differs(wrong) || right.Difference(wrong) != `another "copy of the weights on rank 1"` {
		t.Errorf("%+v does not differ in its worker from %+v", right, wrong)
	}
}

func TestWatcher_OnlyTheNodesCommandShowsAPurpose(t *testing.T) {
	h := newHost(t)
	h.write("v1.gguf", 1)
	h.write("v2.gguf", 2)
	identify := func(file, command string) weights.Model {
		h.start(file)
		h.cfg.Launcher = launched{h.server.Process.Pid, strings.Fields(command)}
		return h.identify()
	}
	for _, tc := range []struct {
		first, second string
		byAccident    bool
	}{
		{"/opt/run.sh --port 8001", "/srv/run.sh --port=8002 0,1", true},
		{"run.sh small", "run.sh large", false},
		{"run.sh -m v1.gguf", "run.sh -m v2.gguf", false},
	} {
		first, second := identify("v1.gguf", tc.first), identify("v2.gguf", tc.second)
		if first.Differs(second) != tc.byAccident {
			t.Errorf("%q has %+v, and %q has %+v", tc.first, first, tc.second, second)
		}
	}
}

func TestWatcher_FindsAContainersFiles(t *testing.T) {
	h := newHost(t)
	h.write("chat.gguf", 1)
	h.start("chat.gguf")
	want := h.identify()

	h.start("none")
	command := []string{"docker", "run", "-v", h.dir + ":/models", "image", "-m", "/models/chat.gguf"}
	h.cfg.Launcher = launched{h.server.Process.Pid, command}
	if got := h.identify(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestWatcher_FindsTheFilesOfAServerThatItCannotSee(t *testing.T) {
	h := newHost(t)
	h.write("chat.gguf", 1)
	h.start("chat.gguf")
	want := h.identify()

	h.start("none")
	h.cfg.Address = "127.0.0.1:1"
	h.cfg.Launcher = launched{h.server.Process.Pid, []string{"server", "-m", h.path("chat.gguf")}}
	if got := h.identify(); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// A rollout is an edit, during which new weights keep the old name.
func TestWatcher_ComparesOnlyWithinAVersion(t *testing.T) {
	h := newHost(t)
	identify := func(version string, seed uint64) weights.Model {
		h.write(version+".gguf", seed)
		h.start(version + ".gguf")
		h.model = &pb.ModelRef{Name: "chat", Version: version}
		return h.identify()
	}
	old := identify("v1", 1)
	h.edit = "2-abc"
	next := identify("v2", 2)
	if next.Differs(old) {
		t.Errorf("in a rollout, %+v counts as %+v", next, old)
	}
	if wrong := identify("v2", 3); !wrong.Differs(next) {
		t.Errorf("%+v counts as equal to %+v", wrong, next)
	}
}

func TestWatcher_CompletesTheFirstFormat(t *testing.T) {
	for _, replaced := range []bool{false, true} {
		h := newHost(t)
		h.write("chat.gguf", 1)
		h.start("chat.gguf")
		want := h.identify()

		first := readRecord(h.cfg.File)
		first.Format = 0
		first.Identity[0].Parts = ""
		data, err := json.Marshal(first)
		h.check(errors.Join(err, os.WriteFile(h.cfg.File, data, 0o600)))
		if replaced {
			h.write("chat.gguf", 2)
			want.Parts = ""
		}

		h.cfg.OnChange = func(weights.Identity) {}
		w := New(readyServer{}, h.cfg)
		const mayBeNew = false
		w.identify(t.Context(), mayBeNew)
		if got := w.published.For(""); got != want || (got.Parts == "") != replaced {
			t.Errorf("replaced %t: got %+v, want %+v", replaced, got, want)
		}
	}
}

func TestWatcher_AllowsForAFileServersClock(t *testing.T) {
	h := newHost(t)
	h.write("chat.gguf", 1)
	file := h.path("chat.gguf")
	h.cfg.OnChange = func(weights.Identity) {}
	h.cfg.Launcher = launched{os.Getpid(), []string{"server", "-m", file}}
	w := New(readyServer{}, h.cfg)
	w.noteStart()

	// This host's clock is an hour behind the files'.
	w.atStart.at = w.atStart.at.Add(-time.Hour)
	server := process{started: w.atStart.at}
	if got := w.loadedBy(server, file); !got.Equal(changeTime(file)) {
		t.Errorf("the server has loaded what was there at %v, want %v", got, changeTime(file))
	}

	// A reading long after the start says nothing about it.
	server.started = server.started.Add(-time.Minute)
	if got := w.loadedBy(server, file); !got.Equal(server.started) {
		t.Errorf("the server has loaded what was there at %v, want %v", got, server.started)
	}
}

func TestOfStore_ComparesWhatAModelfileAdds(t *testing.T) {
	model := preset.Description{Source: "chat", Digest: "d", Blobs: "b", Template: "t"}
	for name, c := range map[string]struct {
		edit func(*preset.Description)
		want bool
	}{
		"another prompt":             {func(d *preset.Description) { d.Prompt = "Be brief." }, true},
		"another template":           {func(d *preset.Description) { d.Template = "u" }, true},
		"other parameters":           {func(d *preset.Description) { d.Parameters = "top_k 3" }, true},
		"a release shows the file's": {func(d *preset.Description) { d.Template = "" }, false},
	} {
		other := model
		c.edit(&other)
		if id := ofStore([]preset.Description{model, other}); id[0].Differs(id[1]) != c.want {
			t.Errorf("%s: want %t", name, c.want)
		}
	}
}
