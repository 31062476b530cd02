// SPDX-License-Identifier: Apache-2.0

package gate

import (
	"context"
	"crypto/tls"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
)

// apidiff does not look into a type of an internal package. These stop compiling if one loses a released field or method.
var (
	_ = Primary{Node: "", Epoch: uint64(0), Exists: false, Silent: false, Holder: ""}
	_ = Peer{Address: "", Pass: "", Certificate: ""}
	_ = RoutingTable{Groups: map[string]GroupRouting{}, Peers: map[string]Peer{}}
	_ = GroupRouting{Primary: Primary{}, Standbys: []string{}, Candidates: []string{}, Members: []string{}, Models: map[string]string{}, Inference: false, Kind: ""}
	_ = Tally{Requests: uint64(0), Failed: uint64(0)}
	_ = InstanceStatus{Model: "", Failed: false, Isolated: false, Running: int(0), Queued: int(0), Incoming: false, Reverting: false}
	_ = Instance{
		Group: "", Address: "", GRPCAddress: "", TLS: new(tls.Config), RewriteHost: false, Authorization: (func() string)(nil), Capacity: int(0), Kind: "",
		Weight: float64(0), Status: (func() InstanceStatus)(nil), SurvivesDemotion: false, Lease: (func() (uint64, bool))(nil), Holds: (func(uint64) bool)(nil),
		AwaitLease: (func(context.Context, uint64) bool)(nil), Ready: (func() bool)(nil), Available: (func() bool)(nil), Warmed: (func())(nil),
	}
	_, _ = Cluster(releasedCluster(nil)), releasedCluster(Cluster(nil))
)

type releasedCluster interface {
	Primary(group string) Primary
	Standbys(group string) []string
	Peer(node string) (Peer, bool)
	Changed() <-chan struct{}
}

// The gate stays small enough for a newcomer, and its headers stay in one table.
func TestLayout(t *testing.T) {
	const maxFiles, maxLines, maxFields = 30, 4500, 35
	files, lines := 0, 0
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, path, nil, 0)
		if err != nil {
			return err
		} else if filepath.Dir(path) == "." {
			files, lines = files+1, lines+positions.File(file.Pos()).LineCount()
		}
		for node := range ast.Preorder(file) {
			if s, ok := node.(*ast.StructType); ok && s.Fields.NumFields() > maxFields {
				t.Errorf("%s: the struct has %d fields", positions.Position(s.Pos()), s.Fields.NumFields())
			} else if text, ok := node.(*ast.BasicLit); ok && strings.HasPrefix(strings.ToLower(text.Value), `"x-ha-`) && file.Name.Name != "protocol" {
				t.Errorf("%s: %s belongs in package protocol", positions.Position(text.Pos()), text.Value)
			}
		}
		return nil
	})
	if err != nil || files > maxFiles || lines > maxLines {
		t.Errorf("package gate has %d files and %d lines: %v", files, lines, err)
	}
}
