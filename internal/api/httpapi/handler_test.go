// SPDX-License-Identifier: Apache-2.0

package httpapi

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"

	"github.com/tidwall/gjson"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/rpc"
	"github.com/hastate/hastate/internal/peerpb"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// recorder is a connection that records a call and fails it with err.
type recorder struct {
	method   string
	request  proto.Message
	metadata metadata.MD
	err      error
}

func (c *recorder) Invoke(ctx context.Context, method string, req, _ any, _ ...grpc.CallOption) error {
	c.method, c.request = method, req.(proto.Message)
	c.metadata, _ = metadata.FromOutgoingContext(ctx)
	return hastate.ToStatus(c.err)
}

func (c *recorder) NewStream(
	ctx context.Context,
	_ *grpc.StreamDesc,
	method string,
	_ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	c.method = method
	c.metadata, _ = metadata.FromOutgoingContext(ctx)
	return nil, hastate.ToStatus(hastate.ErrClosed)
}

// do sends a request. headers are pairs of name and value.
func do(h http.Handler, method, target, body string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, target, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// withoutRoute says why a public method has no route.
var withoutRoute = map[string]string{
	pb.ClusterService_SaveSnapshot_FullMethodName:      "an archive is binary: use hactl snapshot save",
	pb.ClusterService_RestoreSnapshot_FullMethodName:   "an archive is binary: use hactl snapshot restore",
	pb.BackupService_ReadBackup_FullMethodName:         "an archive is binary: use hactl backup",
	peerpb.AppGateService_GetRoutes_FullMethodName:     "only hanode gate calls it",
	peerpb.AppGateService_ReportAppGate_FullMethodName: "only hanode gate calls it",
	pb.GroupService_WatchPrimary_FullMethodName:        "it relies on a gRPC deadline: poll GetPrimary",
	pb.SessionService_SharedWatch_FullMethodName:       "a bidirectional stream: use WatchSessions",
	pb.SessionService_Pipeline_FullMethodName:          "a bidirectional stream: use the single writes or Batch",

	pb.DiagnosticsService_GetTrend_FullMethodName:       "it is for the dashboard: use the metrics",
	pb.DiagnosticsService_GetDiagnostics_FullMethodName: "use hactl debug",
}

// The routes are read from the served document, so this also checks that it is true.
func TestEveryPublicMethodHasARouteOrAReason(t *testing.T) {
	conn := &recorder{}
	h := NewHandler(conn)
	document := gjson.Parse(do(h, "GET", "/v1/openapi.json", "").Body.String())
	if title := document.Get("info.title").String(); title != "hastate" {
		t.Errorf("the OpenAPI document has the title %q", title)
	}
	if !gjson.Valid(document.Raw) || len(document.Get("paths").Map()[valueRoute].Map()) != 2 {
		t.Errorf("the OpenAPI document is invalid, or lacks GET and PUT of %s", valueRoute)
	}
	verbs := map[string]string{}
	for path, operations := range document.Get("paths").Map() {
		for verb, operation := range operations.Map() {
			conn.method, verb = "", strings.ToUpper(verb)
			do(h, verb, regexp.MustCompile(`\{.*?\}`).ReplaceAllString(path, "1"), map[string]string{"PUT": "{}"}[verb])
			id := operation.Get("operationId").String()
			if path == valueRoute {
				id = strings.TrimSuffix(id, "Value")
			}
			if want := "/hastate.v1." + strings.Replace(id, "_", "/", 1); conn.method != want {
				t.Errorf("%s %s calls %q, want %s: is its service registered in handler.go?",
					verb, path, conn.method, want)
			}
			verbs[conn.method] = verb
		}
	}
	for _, m := range rpc.Methods() {
		verb, reason := verbs[m.Name], withoutRoute[m.Name]
		switch {
		case m.Audience != rpc.Public && verb != "":
			t.Errorf("%s is not public but has a route", m.Name)
		case m.Audience == rpc.Public && (verb == "") == (reason == ""):
			t.Errorf("%s needs either a route in routes.yaml or a reason in withoutRoute", m.Name)
		case m.Mutates && verb == "GET":
			t.Errorf("%s changes the cluster, so any web page could call it by GET", m.Name)
		}
	}
}

func TestRequestsAreTranslated(t *testing.T) {
	for _, tt := range []struct {
		method, target, body string
		want                 proto.Message
	}{
		{
			"GET",
			"/v1/groups/g/primary?level=READ_LEVEL_LOCAL",
			"",
			&pb.GetPrimaryRequest{Group: "g", Level: pb.ReadLevel_READ_LEVEL_LOCAL},
		},
		{"GET", "/v1/groups/g/sessions/a%2Fb:c%20d", "", &pb.GetRequest{Group: "g", Id: "a/b:c d"}},
		{"GET", "/v1/groups/g/sessions/50%2541", "", &pb.GetRequest{Group: "g", Id: "50%41"}},
		{
			"DELETE",
			"/v1/groups/g/sessions/s?ifRevision=3&request.seq=2",
			"",
			&pb.DeleteRequest{Group: "g", Id: "s", IfRevision: 3, Request: &pb.RequestId{Seq: 2}},
		},
		{
			"PUT",
			"/v1/groups/g/sessions/s",
			`{"session":{"epoch":7,"value":"aGk="}}`,
			&pb.PutRequest{Session: &pb.Session{Group: "g", Id: "s", Epoch: 7, Value: []byte("hi")}},
		},
		{"POST", "/v1/groups/g/pause", "", &pb.PauseRequest{Group: "g"}},
	} {
		conn := &recorder{}
		w := do(NewHandler(conn), tt.method, tt.target, tt.body,
			"Grpc-Metadata-Hastate-Forwarded", "1", "Authorization", "admin", "X-Forwarded-For", "192.0.2.9")
		if !proto.Equal(conn.request, tt.want) || len(conn.metadata) > 0 {
			t.Errorf("%s %s: request %v with metadata %v, want %v with none; response %s",
				tt.method, tt.target, conn.request, conn.metadata, tt.want, w.Body)
		}
	}
}

func TestBadRequestsAreRefusedBeforeACall(t *testing.T) {
	for _, tt := range []struct {
		method, target, body string
		headers              []string
		status               int
		message              string
	}{
		{"DELETE", "/v1/groups/g/sessions/s?epok=3", "", nil, 400, `"epok"`},
		{"DELETE", "/v1/groups/g/sessions/s", `{"epoch":3}`, nil, 400, "in the query"},
		{"POST", "/v1/groups/g/purge-sessions?dry_run=true", "", nil, 400, "in a JSON body"},
		{"POST", "/v1/groups/g/purge-sessions", `{"dryrun":true}`, nil, 400, `"dryrun"`},
		{"POST", "/v1/groups/g/purge-sessions", `{} {"dry_run":true}`, nil, 400, "one JSON"},
		{"PUT", "/v1/groups/g/sessions/s", strings.Repeat(" ", maxBodyBytes+1), nil, 413, "request body"},
		{"POST", "/v1/sessions/batch", `{"ops":[{}` + strings.Repeat(",{}", maxCommas+1) + "]}", nil, 422, "commas"},
		{"GET", "/v1/groups/g/pause", "", nil, 405, "no route"},
		{"PUT", "/v1/groups/g/sessions/s", "", nil, 400, "needs a JSON body"},
		{"GET", "/v1/nothing", "", nil, 404, "no route"},
		{"POST", "/v1/groups/g/pause", "", []string{"Origin", "http://other.example"}, 403, "cross-origin"},
		{"POST", "/v1/groups/g/pause", "", []string{"Sec-Fetch-Site", "same-site"}, 403, "cross-origin"},
	} {
		conn := &recorder{}
		w := do(NewHandler(conn), tt.method, tt.target, tt.body, tt.headers...)
		if w.Code != tt.status ||
			!strings.Contains(gjson.Get(w.Body.String(), "message").String(), tt.message) ||
			conn.method != "" {
			t.Errorf("%s %s: %d %s after the call %q, want %d with %q and no call",
				tt.method, tt.target, w.Code, w.Body, conn.method, tt.status, tt.message)
		}
	}
}

func TestErrorsHaveAStatusAndAReason(t *testing.T) {
	for _, tt := range []struct {
		err    error
		status int
		reason string
	}{
		{&hastate.FencedError{NewestEpoch: 8}, 409, "FENCED"},
		{hastate.ErrConflict, 409, "CONFLICT"},
		{hastate.ErrClientExpired, 409, "CLIENT_EXPIRED"},
		{hastate.ErrPrecondition, 409, "FAILED_PRECONDITION"},
		{hastate.ErrAlreadyExists, 409, "ALREADY_EXISTS"},
		{hastate.ErrCompacted, 410, "COMPACTED"},
		{hastate.ErrLimit, 422, "LIMIT_EXCEEDED"},
		{hastate.ErrNoLeader, 503, "NO_LEADER"},
		{&hastate.NotLeaderError{LeaderID: "n2"}, 503, "NOT_LEADER"},
		{hastate.ErrOutcomeUnknown, 504, "OUTCOME_UNKNOWN"},
		{hastate.ErrNotFound, 404, "NOT_FOUND"},
		{hastate.ErrInvalid, 400, "INVALID_ARGUMENT"},
	} {
		w := do(NewHandler(&recorder{err: tt.err}), "GET", "/v1/status", "")
		body := gjson.Parse(w.Body.String())
		if w.Code != tt.status ||
			body.Get("reason").String() != tt.reason ||
			body.Get("message").String() != hastate.Reason(tt.err) {
			t.Errorf("%v: %d %s, want %d %s", tt.err, w.Code, body, tt.status, tt.reason)
		}
		if tt.reason == "FENCED" && body.Get("details.0.newest_epoch").Int() != 8 {
			t.Errorf("%s lacks the newest epoch", body)
		}
	}
}

// compacting sends the revisions up to 2, then fails.
type compacting struct {
	pb.UnimplementedGroupServiceServer
}

func (compacting) Watch(req *pb.WatchRequest, stream pb.GroupService_WatchServer) error {
	for revision := req.GetAfterRevision() + 1; revision <= 2; revision++ {
		_ = stream.Send(&pb.WatchResponse{Revision: revision})
	}
	return hastate.ToStatus(hastate.ErrCompacted)
}

func TestStreamsAreJSONLines(t *testing.T) {
	l, server := bufconn.Listen(1<<10), grpc.NewServer()
	pb.RegisterGroupServiceServer(server, compacting{})
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	conn, err := grpc.NewClient("passthrough:///test", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	h := NewHandler(conn)

	w := do(h, "GET", "/v1/watch", "")
	body, _ := io.ReadAll(w.Body)
	lines := strings.Split(strings.TrimSpace(string(body)), "\n")
	if w.Header().Get("Content-Type") != "application/x-ndjson" ||
		len(lines) != 3 ||
		gjson.Get(lines[1], "result.revision").Int() != 2 ||
		gjson.Get(lines[2], "error.reason").String() != "COMPACTED" {
		t.Errorf("want two results and an error, got %v\n%s", w.Header(), body)
	}
	if w := do(h, "GET", "/v1/watch?after_revision=2", ""); w.Code != 410 ||
		gjson.Get(w.Body.String(), "reason").String() != "COMPACTED" {
		t.Errorf("a stream that fails at once: %d %s", w.Code, w.Body)
	}
	if w := do(h, "GET", "/v1/watch?group=g", ""); w.Code != 400 {
		t.Errorf("an unknown parameter of a stream: %d %s", w.Code, w.Body)
	}
}
