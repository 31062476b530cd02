// SPDX-License-Identifier: Apache-2.0

package features

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strconv"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// jobs.py has these too.
const (
	dataGroup = "data"
	// prefix begins the IDs of the many sessions.
	prefix = "user-"
	// sessionBytes is the size of each of their values.
	sessionBytes = 300
	// tenants is how many values their label has.
	tenants = 100
)

const dataPath = "/groups/" + dataGroup

// errEnough ends a watch.
var errEnough = errors.New("the watch has delivered enough")

func (r *run) sessions() {
	r.singleSessions()
	r.manySessions()
}

func (r *run) data() *client.Sessions { return r.client.Sessions(dataGroup) }

func (r *run) hactlSession(want string, args ...string) job {
	return r.hactl(want, append([]string{"session", "--group", dataGroup}, args...)...)
}

// randomText returns letters, which do not compress to nothing.
func randomText(size int) []byte {
	text := make([]byte, size)
	for i := range text {
		text[i] = 'a' + rand.N[byte](26)
	}
	return text
}

func (r *run) singleSessions() {
	value := randomText(r.size.ValueBytes)
	r.prepare(inProcess(func() error { return os.WriteFile(r.path("value"), value, 0o600) }))

	const put = "Put a session"
	r.repeat(put, viaGo, inProcess(func() error {
		_, err := r.data().Put(r.ctx, &pb.PutRequest{Session: &pb.Session{Id: "one", Value: value}})
		return err
	}))
	r.once(put, viaPython, r.python("put"))
	r.repeat(put, viaHTTP, r.http("", http.MethodPut, dataPath+"/sessions/one/value", value))
	r.repeat(put, viaHactl, r.hactlSession("written", "put", "one", "@"+r.path("value")))

	const get = "Get a session"
	r.repeat(get, viaGo, expecting(string(value), func() ([]byte, error) {
		session, err := r.data().Get(r.ctx, "one", pb.ReadLevel_READ_LEVEL_LINEARIZABLE)
		return session.GetValue(), err
	}))
	r.once(get, viaPython, r.python("get"))
	r.repeat(get, viaHTTP, r.http(string(value), http.MethodGet, dataPath+"/sessions/one/value", nil))
	r.repeat(get, viaHactl, r.hactlSession(string(value), "get", "one", "--value"))

	const watches = "Open watches, notify each"
	r.once(watches, viaGo, inProcess(r.notifyWatches))
	r.once(watches, viaPython, r.python("notify_watches"))
}

func (r *run) manySessions() {
	const write, remove = "Write sessions", "Delete by prefix"
	count := strconv.Itoa(r.size.Sessions)
	lastID := sessionID(r.size.Sessions - 1)
	r.once(write, viaGo, inProcess(r.writeSessions))

	const list = "List or export"
	r.repeat(list, viaGo, inProcess(func() error {
		return expectSessions(r.data().List(r.ctx, client.ListOptions{Prefix: prefix}), r.size.Sessions)
	}))
	r.once(list, viaPython, r.python("list_all"))
	r.repeat(list, viaHTTP, r.httpPages("/sessions?prefix="+prefix, r.size.Sessions))
	r.repeat("Export as YAML", viaHactl, r.hactlSession(lastID, "list", "--prefix", prefix, "--values", "-o", "yaml"))
	r.keepOutput("sessions.yaml")
	r.repeat(list, viaHactl, r.hactlSession(lastID, "list", "--prefix", prefix, "--values", "-o", "json"))
	r.keepOutput("sessions.json")

	const find = "Find by label"
	found := r.size.Sessions / tenants
	r.repeat(find, viaGo, inProcess(func() error {
		return expectSessions(r.data().Find(r.ctx, map[string]string{"tenant": "7"}, client.ListOptions{}), found)
	}))
	r.once(find, viaPython, r.python("find"))
	r.repeat(find, viaHTTP, r.httpPages("/find-sessions?labels[tenant]=7", found))
	r.repeat(find, viaHactl, r.hactlSession(sessionID(7), "list", "--label", "tenant=7", "--values", "-o", "json"))

	r.repeat("Count", viaGo, inProcess(func() error {
		usage, err := r.data().Count(r.ctx, client.CountOptions{Prefix: prefix})
		return cmp.Or(err, expectCount(int(usage.GetSessions()), r.size.Sessions))
	}))
	r.once("Count", viaPython, r.python("count"))
	r.repeat("Count", viaHTTP, r.http(`"`+count+`"`, http.MethodGet, dataPath+"/count-sessions?prefix="+prefix, nil))
	r.repeat("Count", viaHactl, r.hactlSession(count, "count", "--prefix", prefix))

	const watch = "Watch the current sessions"
	r.repeat(watch, viaGo, inProcess(r.watchAll))
	r.once(watch, viaPython, r.python("watch_all"))
	r.repeat(watch, viaHTTP, inProcess(r.watchAllOverHTTP))
	r.repeat(watch, viaHactl, r.hactlSession(lastID, "watch", "--prefix", prefix, "--count", count, "-o", "json"))

	r.once(remove, viaGo, inProcess(r.deleteSessions))
	r.once(write, viaPython, r.python("write_all"))
	r.once(remove, viaPython, r.python("delete_all"))
	r.once(write, viaHTTP, inProcess(r.writeSessionsOverHTTP))
	r.once(remove, viaHTTP, r.http(`"`+count+`"`, http.MethodPost, dataPath+"/delete-sessions", object{"prefix": prefix}))
	r.once(write, viaHactl, r.hactlSession(count+" imported", "import", r.path("sessions.json")))
	r.once("Import YAML, overwriting", viaHactl,
		r.hactlSession(count+" imported", "import", "--overwrite", r.path("sessions.yaml")))
	r.once(remove, viaHactl, r.hactlSession(count+" deleted", "delete", "--prefix", prefix, "--yes"))
}

// keepOutput gives the output of the last program a name.
func (r *run) keepOutput(name string) {
	r.prepare(inProcess(func() error { return os.Rename(r.path(outputFile), r.path(name)) }))
}

func sessionID(i int) string { return fmt.Sprintf("%s%06d", prefix, i) }

// batches yields the many sessions, as many at a time as one batch may have.
func (r *run) batches() iter.Seq[[]*pb.Session] {
	sessions := make([]*pb.Session, r.size.Sessions)
	for i := range sessions {
		sessions[i] = &pb.Session{
			Group:  dataGroup,
			Id:     sessionID(i),
			Value:  randomText(sessionBytes),
			Labels: map[string]string{"tenant": strconv.Itoa(i % tenants)},
		}
	}
	return slices.Chunk(sessions, hastate.MaxBatchOps)
}

func (r *run) writeSessions() error {
	for batch := range r.batches() {
		if err := r.putBatch(batch); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) putBatch(batch []*pb.Session) error {
	var ops []*pb.SessionOp
	for _, session := range batch {
		ops = append(ops, &pb.SessionOp{Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: session}}})
	}
	_, err := r.data().Batch(r.ctx, ops...)
	return err
}

func (r *run) writeSessionsOverHTTP() error {
	for batch := range r.batches() {
		var ops []object
		for _, session := range batch {
			ops = append(ops, object{"put": object{"session": session}})
		}
		if _, err := r.api(http.MethodPost, "/sessions/batch", object{"ops": ops}); err != nil {
			return err
		}
	}
	return nil
}

func (r *run) deleteSessions() error {
	deleted, err := r.data().DeletePrefix(r.ctx, prefix)
	return cmp.Or(err, expectCount(int(deleted), r.size.Sessions))
}

func expectSessions(sessions iter.Seq2[*pb.Session, error], want int) error {
	got := 0
	for _, err := range sessions {
		if err != nil {
			return err
		}
		got++
	}
	return expectCount(got, want)
}

// listed is what a client of the HTTP API reads of a session.
type listed struct {
	ID    string `json:"id"`
	Value []byte `json:"value"`
}

// httpPages makes a job that reads all pages of a list.
func (r *run) httpPages(query string, want int) job {
	return inProcess(func() error {
		got := 0
		for token := ""; ; {
			text, err := r.api(http.MethodGet, dataPath+query+"&page_token="+url.QueryEscape(token), nil)
			if err != nil {
				return err
			}
			var page struct {
				Sessions []listed `json:"sessions"`
				Next     string   `json:"next_page_token"`
			}
			if err := json.Unmarshal(text, &page); err != nil {
				return err
			}
			got += len(page.Sessions)
			if page.Next == "" {
				return expectCount(got, want)
			}
			token = page.Next
		}
	})
}

// watchUntil follows a prefix until enough returns true.
func (r *run) watchUntil(ctx context.Context, prefix string, enough func(client.SessionChange) bool) error {
	err := r.data().Watch(ctx, prefix, 0, func(change client.SessionChange) error {
		if enough(change) {
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

func (r *run) watchAll() error {
	got := 0
	return r.watchUntil(r.ctx, prefix, func(change client.SessionChange) bool {
		if change.Event != nil {
			got++
		}
		return got == r.size.Sessions
	})
}

func (r *run) watchAllOverHTTP() (err error) {
	body, err := r.open(http.MethodGet, apiURL+dataPath+"/watch-sessions?prefix="+prefix, "", nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, body.Close()) }()

	lines := json.NewDecoder(body)
	for got := 0; got < r.size.Sessions; {
		var line struct {
			Result struct {
				Events []struct{ Session listed }
			}
		}
		if err := lines.Decode(&line); err != nil {
			return err
		}
		got += len(line.Result.Events)
	}
	return nil
}

// notifyWatches opens a watch for each of some sessions, writes those, and waits for all changes.
func (r *run) notifyWatches() error {
	ctx, cancel := context.WithTimeout(r.ctx, waitTimeout)
	defer cancel()
	var watches errgroup.Group
	var opened sync.WaitGroup
	var sessions []*pb.Session
	for i := range r.size.Watches {
		id := fmt.Sprintf("go-%06d", i)
		sessions = append(sessions, &pb.Session{Id: id, Value: []byte("changed")})
		opened.Add(1)
		isOpen := sync.OnceFunc(opened.Done)
		watches.Go(func() error {
			defer isOpen()
			return r.watchUntil(ctx, id, func(change client.SessionChange) bool {
				isOpen()
				return bytes.Equal(change.Event.GetSession().GetValue(), []byte("changed"))
			})
		})
	}
	opened.Wait()

	for batch := range slices.Chunk(sessions, hastate.MaxBatchOps) {
		if err := r.putBatch(batch); err != nil {
			cancel()
			return cmp.Or(err, watches.Wait())
		}
	}
	return watches.Wait()
}
