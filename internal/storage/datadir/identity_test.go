// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestIdentity(t *testing.T) {
	dir := t.TempDir()
	id, err := openIdentity(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(id.Pin("c1"), id.Pin("c1")); err != nil {
		t.Fatal(err)
	}
	if err := id.Pin("c2"); err == nil || !strings.Contains(err.Error(), "belongs to cluster c1, not c2") {
		t.Fatalf("moved to another cluster: %v", err)
	}
	for _, test := range []struct {
		node, address string
		news          bool
	}{
		{"n2", "a:1", true}, {"n2", "a:1", false}, {"n2", "a:2", true}, {"n3", "", false}, {"n1", "me:1", false},
	} {
		if news, err := id.Learn(test.node, test.address, 0); news != test.news || err != nil {
			t.Errorf("learn %s at %q: %v, %v", test.node, test.address, news, err)
		}
	}
	if err := id.Save(); err != nil {
		t.Fatal(err)
	}
	// It is all there after a restart.
	again, err := openIdentity(dir, "n1")
	if err != nil {
		t.Fatal(err)
	}
	if a, ok := again.Address("n2"); again.ClusterID() != "c1" || !ok || a != "a:2" {
		t.Fatalf("after a restart: cluster %q, n2 at %q", again.ClusterID(), a)
	}
	if err := again.Forget("n2"); err != nil {
		t.Fatal(err)
	}
	if _, ok := again.Address("n2"); ok || len(again.Addresses()) != 0 {
		t.Fatal("forgotten and still known")
	}
}

// FuzzIdentity reads any bytes as node.json: they are refused and left alone, or they
// are an identity of this node that is read back as it is.
func FuzzIdentity(f *testing.F) {
	f.Add([]byte(`{"format": 1, "node_id": "n1", "cluster_id": "c", "admitted": true, "addresses": {"n2": "a:1"}}`))
	f.Add([]byte(`{"format": 2, "node_id": "n1", "cluster_id": "c", "admission": 7, "admissions": {"n2": 9}}`))
	f.Add([]byte(`{"format": 99, "node_id": "n1", "later": {}}`))
	f.Add([]byte(`{"node_id": "n1"}`))
	f.Add([]byte(`{"format": 1, "node_id": "n1", "clusterid": "c"}`))
	f.Add([]byte(`{"format": 1, "node_id": "n1"}{}`))
	f.Add([]byte("null"))
	dir := f.TempDir()
	path := filepath.Join(dir, "node.json")
	f.Fuzz(func(t *testing.T, data []byte) {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		id, err := openIdentity(dir, "n1")
		if err != nil {
			if !strings.Contains(err.Error(), "node.json") && !strings.Contains(err.Error(), dir) {
				t.Fatalf("it does not say which file: %v", err)
			}
			if after, err := os.ReadFile(path); err != nil || !bytes.Equal(after, data) {
				t.Fatalf("a refused file was changed: %v", err)
			}
			return
		}
		if id.saved.Format != identityFormat || id.saved.NodeID != "n1" {
			t.Fatalf("%s was taken as %+v", data, id.saved)
		}
		if _, err := id.Learn("stranger", "b:2", 1); err != nil && len(id.saved.Addresses) < MaxAddresses {
			t.Fatal(err)
		}
		if err := id.write(); err != nil {
			t.Fatal(err)
		}
		again, err := openIdentity(dir, "n1")
		if err != nil || !reflect.DeepEqual(again.saved, id.saved) {
			t.Fatalf("%+v was read back as %+v, %v", id.saved, again, err)
		}
	})
}
