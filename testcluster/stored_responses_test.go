// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/tidwall/gjson"
	"google.golang.org/grpc"

	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/gate/resume"
	"github.com/hastate/hastate/internal/gate/proxy"
	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// echoResponses is a stateless Responses server. Its output is the last input in upper case, and
// "seen" lists all inputs. The input "slow" takes a second, and the output for "named" has an ID.
func echoResponses(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	request := gjson.ParseBytes(body)
	if request.Get("previous_response_id").Exists() || request.Get("store").Raw != "false" {
		http.Error(w, "stateful request", http.StatusTeapot)
		return
	}
	var seen []string
	for _, item := range request.Get("input").Array() {
		seen = append(seen, item.Str+item.Get("content").Str+item.Get("id").Str)
	}
	last := seen[len(seen)-1]
	if last == "slow" {
		wait.Elapse(time.Second)
	}
	response := fmt.Sprintf(`{"id":"upstream","seen":%q,"output":[{"content":%q}]}`,
		strings.Join(seen, " "), strings.ToUpper(last))
	if last == "named" {
		response = strings.Replace(response, `[{`, `[{"id":"msg_1",`, 1)
	}
	if request.Get("stream").Bool() {
		w.Header().Set("Content-Type", "text/event-stream")
		fmt.Fprint(w, `data: {"type":"response.created","response":{"id":"upstream"}}`+"\n\n")
		if last == "named" {
			fmt.Fprint(w, `data: {"item": {"id": "msg_1"}}`+"\n\n"+`data: {"item_id":"msg_1"}`+"\n\n")
		}
		w.(http.Flusher).Flush()
		response = `data: {"type":"response.completed","response":` + response + "}\n\n"
	}
	fmt.Fprint(w, response)
}

type responseStore struct {
	*Cluster
	t     *testing.T
	key   string
	calls int
}

func withResponseStore(t *testing.T, test func(*testing.T, *responseStore)) {
	t.Helper()
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		address := httpServer(t, http.HandlerFunc(echoResponses)).Listener.Addr().String()
		c := New(t, Options{Configure: func(c *node.Config) {
			c.Gate.Listen, c.Instances[0].Address = newAddress(t), address
			c.Gate.StoreResponses, c.Gate.Protect, c.Gate.Responses = true, true, proxy.ResponseLimits{
				TTL:   time.Minute,
				Quota: 1 << 20,
			}
			c.Gate.Routes = []proxy.Route{{Path: "/plain", StripPath: true}}
			c.Gate.Fallback = &proxy.Fallback{Targets: []string{"local"}}
			if strings.HasPrefix(t.Name(), "TestAppGate") {
				c.Gate.Resume = resume.Auto // it has no local server to fall back on
			}
			if strings.HasPrefix(t.Name(), "TestStoredResponses_ByModelWithAFullBuffer") {
				c.Gate.Routes = append(c.Gate.Routes, proxy.Route{
					Model:          "*",
					StoreResponses: true,
					Fallback:       c.Gate.Fallback,
				})
				c.Gate.StoreResponses, c.Gate.Fallback, c.Gate.Limits.KeptBytes = false, nil, 1
			}
		}})
		c.WaitReady()
		test(t, &responseStore{Cluster: c, t: t, key: "secret"})
	})
}

// call uses the gates in turn, checks the response, and returns it.
func (s *responseStore) call(method, path, body string, status int, want string) string {
	s.t.Helper()
	s.calls++
	gates := gatesOf(s.Running())
	code, _, got := fetch(s.t, method, "http://"+gates[s.calls%len(gates)]+path, body, "Authorization: Bearer "+s.key)
	if code != status || !strings.Contains(got, want) {
		s.t.Fatalf("%s %s %.200s: got %d %.500s, want %d %s", method, path, body, code, got, status, want)
	}
	return got
}

// create returns the ID of a new response.
func (s *responseStore) create(previous, fields string, status int, want string) string {
	s.t.Helper()
	body := s.call(
		"POST",
		"/v1/responses",
		fmt.Sprintf(`{"previous_response_id":%q,%s}`, previous, fields),
		status,
		want,
	)
	ids := slices.Compact(regexp.MustCompile(`"id":"\w+`).FindAllString(body, -1))
	if len(ids) > 1 {
		s.t.Fatalf("the ID changes within %s", body)
	}
	return strings.TrimPrefix(strings.Join(ids, ""), `"id":"`)
}

func (s *responseStore) wantEmpty() {
	s.t.Helper()
	if left := storedSessions(s.t, s.Client().Sessions("gate-responses")); len(left) > 0 {
		s.t.Fatalf("still stored: %v", left)
	}
}

func TestStoredResponses_Chain(t *testing.T) {
	withResponseStore(t, func(_ *testing.T, s *responseStore) {
		a := s.create("", `"input":"a"`, 200, `"store":true`)
		b := s.create(a, `"input":[{"content":"b"}],"stream":true`, 200, `"a A b"`)
		primary, epoch := s.WaitPrimary(0)
		primary.Crash()
		s.WaitPrimary(epoch)
		c := s.create(b, `"input":"c"`, 200, `"a A b B c"`)
		branch := s.create(a, `"input":"x"`, 200, `"a A x"`)
		s.call("GET", "/v1/responses/"+c, "", 200, `"previous_response_id":"`+b)
		s.call("POST", "/plain/v1/responses", `{"input":"a"}`, http.StatusTeapot, "")

		s.key = "other"
		s.call("GET", "/v1/responses/"+c, "", 404, "not found")
		s.call("DELETE", "/v1/responses/"+c, "", 404, "not found")
		s.create(c, `"input":"d"`, 404, "not found")
		s.key = "secret"

		s.call("DELETE", "/v1/responses/"+b, "", 200, `"deleted":true`)
		s.create(b, `"input":"d"`, 404, "not found")
		s.create(s.create(c, `"input":"d","store":false`, 200, `"a A b B c C d"`), `"input":"e"`, 404, "not found")
		s.create(branch, `"input":"y","store":false`, 200, `"a A x X y"`)
		for _, id := range []string{a, c, branch} {
			s.call("DELETE", "/v1/responses/"+id, "", 200, id)
		}
		for _, body := range []string{
			"", "null", "{", `{"input":1}`, `{"store":"no"}`, `{"conversation":"c"}`, `{"background":true}`,
			`{"user":"\n"}`, `{"input":[{"type":"item_reference"}]}`,
		} {
			s.call("POST", "/v1/responses", body, 400, "")
		}
		s.wantEmpty()
	})
}

func TestStoredResponses_ItemReference(t *testing.T) {
	withResponseStore(t, func(t *testing.T, s *responseStore) { //nolint:thelper // the body of the test
		stream := s.call("POST", "/v1/responses", `{"input":"named","stream":true,"user":"42"}`, 200, "")
		response := regexp.MustCompile(`resp_\w+`).FindString(stream)
		item := "msg_1" + strings.TrimPrefix(response, "resp")
		if strings.Count(stream, `"`+item+`"`) != 3 {
			t.Fatalf("not every event has the item ID %s: %s", item, stream)
		}
		refer := func(id string, status int, want string) {
			t.Helper()
			s.create("", `"input":[{"type":"item_reference","id":"`+id+`"},{"content":"b"}]`, status, want)
		}
		refer(item, 200, `"NAMEDmsg_1 b"`)
		s.create(response, `"input":"b"`, 200, `"named NAMEDmsg_1 b"`)
		for _, session := range storedSessions(t, s.Client().Sessions("gate-responses")) {
			if session.GetLabels()["user"] != "42" {
				t.Errorf("a purge of the user would miss %s", session.GetId())
			}
		}
		refer("msg_1", 404, "send the item itself")
		refer("x"+item, 404, "send the item itself")
		s.key = "other"
		refer(item, 404, "not found")
		s.key = "secret"
		s.call("DELETE", "/v1/responses/"+response, "", 200, "")
		refer(item, 404, "not found")
		s.call("POST", "/v1/responses", `{"input":"named","store":false}`, 200, `"msg_1"`)
	})
}

func TestStoredResponses_Format1(t *testing.T) {
	withResponseStore(t, func(t *testing.T, s *responseStore) { //nolint:thelper // the body of the test
		const id = "resp_hattttttttttttttttttttttttrrrrrrrrrrrrrrrrrrrrrrr"
		thread := s.Client().Sessions("gate-responses").Conversation(
			"e3b0c44298fc1c149afbf4c8996fb924/9e1c6b737e02d6778e2c91459bd878ae",
			client.ConversationOptions{},
		)
		succeeds(t)(thread.Append(t.Context(),
			[]byte(`{"version":1,"id":"`+id+`1","input":[{"content":"a"}],"response":{"output":[{"content":"A"}]}}`),
			[]byte(
				`{"version":1,"id":"`+id+`2","parent":"`+id+`1","input":[{"content":"b"}],"response":{"output":[]}}`,
			),
			[]byte(`{"version":1,"id":"`+id+`1"}`)))
		s.create(id+"1", `"input":"c"`, 404, "")
		s.create(id+"2", `"input":"c"`, 200, `"a A b c"`)
	})
}

func TestStoredResponses_PurgeQuotaAndExpiry(t *testing.T) {
	withResponseStore(t, func(t *testing.T, s *responseStore) { //nolint:thelper // the body of the test
		id := s.create("", `"input":"a","user":"42"`, 200, "")
		s.create(id, `"input":"b"`, 200, "")
		id = s.create(id, `"input":"branch"`, 200, "")
		admin := s.Client()
		time.AfterFunc(time.Second/2, func() {
			err := admin.Call(t.Context(), client.Once, func(ctx context.Context, cc grpc.ClientConnInterface) error {
				_, err := pb.NewErasureServiceClient(cc).PurgeSessions(ctx, &pb.PurgeSessionsRequest{
					Selector: []string{"user=42"},
				})
				return err
			})
			if err != nil {
				t.Error(err)
			}
		})
		s.create(id, `"input":"slow"`, 404, "not found")
		s.wantEmpty()

		s.create("", `"input":"`+strings.Repeat("a", 14<<20)+`"`, 413, "14 MiB")
		wait.Elapse(30 * time.Second)
		id = s.create("", `"input":"`+strings.Repeat("a", 400_000)+`"`, 200, "")
		wait.Elapse(35 * time.Second)
		for range s.Running() {
			s.create(id, `"input":"b"`, 429, "--gate-responses-quota")
		}
		s.create(id, `"input":"b","store":false`, 200, "")
		wait.Elapse(30 * time.Second)
		s.create(id, `"input":"b"`, 404, "expired")
		s.create("", `"input":"b"`, 200, "")
	})
}

func TestStoredResponses_NoQuorum(t *testing.T) {
	withResponseStore(t, func(t *testing.T, s *responseStore) { //nolint:thelper // the body of the test
		primary, _ := s.WaitPrimary(0)
		var id string
		for range s.Running() {
			id = s.create(id, `"input":"a"`, 200, "")
		}
		s.expectLeaseLoss()
		others := s.Others(primary)
		for _, m := range others {
			m.Crash()
		}
		wait.Elapse(10 * time.Second)
		got := s.call("POST", "/v1/responses", `{"input":"b","stream":true}`, 200, "was not stored")
		if strings.Contains(got, "response.completed") {
			t.Errorf("completed without a commit: %s", got)
		}
		s.create("", `"input":"b"`, 503, "quorum")
		s.create(id, `"input":"b","store":false`, 503, "quorum")
		s.create("", `"input":"b","store":false`, 200, `"B"`)
		for _, m := range others {
			m.Start()
		}
		s.WaitReady()
		for range s.Running() {
			s.create(id, `"input":"b"`, 200, `"a A a A a A b"`)
		}
	})
}

func TestStoredResponses_DeleteRemovesData(t *testing.T) {
	withResponseStore(t, func(t *testing.T, s *responseStore) { //nolint:thelper // the body of the test
		sessions, ids := s.Client().Sessions("gate-responses"), []string{""}
		wantStored := func(want string) {
			t.Helper()
			got := regexp.MustCompile(`\b(TEXT\d|SLOW)\b`).FindAllString(fmt.Sprint(storedSessions(t, sessions)), -1)
			slices.Sort(got)
			if strings.Join(slices.Compact(got), " ") != want {
				t.Fatalf("stored: %v, want %s", got, want)
			}
		}
		for i := range 5 {
			ids = append(ids, s.create(ids[i], fmt.Sprintf(`"input":"text%d"`, i+1), 200, ""))
		}
		for _, i := range []int{4, 1, 5} {
			wantStored("TEXT1 TEXT2 TEXT3 TEXT4 TEXT5")
			s.call("DELETE", "/v1/responses/"+ids[i], "", 200, "")
		}
		wantStored("TEXT1 TEXT2 TEXT3")
		s.call("DELETE", "/v1/responses/"+ids[1], "", 404, "")

		other := *s
		time.AfterFunc(time.Second/2, func() { other.call("DELETE", "/v1/responses/"+ids[3], "", 200, "") })
		s.create(ids[3], `"input":"slow"`, 404, "not found")
		wantStored("TEXT1 TEXT2")

		sibling, third := make(chan string, 1), *s
		time.AfterFunc(time.Second/2, func() { sibling <- third.create(ids[2], `"input":"text6"`, 200, "") })
		slow := s.create(ids[2], `"input":"slow"`, 200, "")
		s.call("DELETE", "/v1/responses/"+<-sibling, "", 200, "")
		wantStored("SLOW TEXT1 TEXT2")
		s.create(slow, `"input":"x"`, 200, `"text1 TEXT1 text2 TEXT2 slow SLOW x"`)
	})
}

func TestStoredResponses_ByModelWithAFullBuffer(t *testing.T) {
	t.Parallel()
	t.Run("Chain", TestStoredResponses_Chain)
	t.Run("ItemReference", TestStoredResponses_ItemReference)
	t.Run("NoQuorum", TestStoredResponses_NoQuorum)
}
