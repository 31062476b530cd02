// SPDX-License-Identifier: Apache-2.0

//go:build linux

package reloader

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/serverlog"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

func readFixture(t *testing.T, name string) []byte {
	t.Helper()
	data, err := os.ReadFile(filepath.Join("../../testutil/compat/testdata/v0.8.0", name))
	if err != nil {
		t.Fatal(err)
	}
	return data
}

// The server of a node of the last release has crashed once. A reload must keep that history.
func TestFixture_Handover(t *testing.T) {
	var previous handover
	decoder := json.NewDecoder(bytes.NewReader(readFixture(t, "handover.json")))
	decoder.DisallowUnknownFields() // a reload would silently drop a renamed field
	if err := decoder.Decode(&previous); err != nil {
		t.Fatal(err)
	}
	var shown pb.HistoryResponse
	if err := protojson.Unmarshal(readFixture(t, "handover-history.json"), &shown); err != nil {
		t.Fatal(err)
	}
	want := shown.GetServerEvents()
	if previous.Server == nil || len(want) == 0 {
		t.Fatalf("the fixture has the server %+v and the events %v", previous.Server, want)
	}

	var history serverlog.Log
	history.Adopt(previous.Server.History)
	got := history.Events("chat", "n1")
	if !slices.EqualFunc(got, want, func(a, b *pb.ServerEvent) bool { return proto.Equal(a, b) }) {
		t.Errorf("got the events %v, want %v", got, want)
	}
	if restarts := history.Uptime("chat", "n1").GetRestarts(); restarts != 1 {
		t.Errorf("got %d restarts, want 1", restarts)
	}
}

// The fixture has what a head and its worker add to their servers in a handover.
// An upgrade that lost a field would restart all ranks.
func TestFixture_Ranks(t *testing.T) {
	fixture, err := os.ReadFile("testdata/ranks.json")
	if err != nil {
		t.Fatal(err)
	}
	var ranks []child.ReleasedRanks
	if err := json.Unmarshal(fixture, &ranks); err != nil {
		t.Fatal(err)
	}
	var want bytes.Buffer
	got, err := json.Marshal(ranks)
	if err != nil || json.Compact(&want, fixture) != nil || !bytes.Equal(got, want.Bytes()) {
		t.Errorf("got %s and %v, want %s", got, err, &want)
	}
}
