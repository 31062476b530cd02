// SPDX-License-Identifier: Apache-2.0

package datadir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/fsutil"
)

// identityFormat is the version of the data folder's layout.
//
// 2: with admissions. Older files are read, too.
const identityFormat = 2

// Identity is the file node.json of a data folder: whose it is, of which
// cluster, and where the other nodes were last. It survives the loss of
// everything but itself.
type Identity struct {
	path string

	// mu guards the fields below.
	mu    sync.Mutex
	saved identityFile
	// unsaved is set if Learn has changed saved since the last write.
	unsaved bool
}

type identityFile struct {
	Format    int    `json:"format"`
	NodeID    string `json:"node_id"`
	ClusterID string `json:"cluster_id,omitempty"`
	// Admitted: it may take part in Raft although it has no data, see admission.
	// Of no meaning once ClusterID is known.
	Admitted bool `json:"admitted,omitempty"`
	// Addresses of the other nodes, by id: needed to elect a leader before the
	// replicated member records can be read.
	Addresses map[string]string `json:"addresses,omitempty"`
	// Admission is the number of this node's own, 0 if it has none; Admissions are the highest that
	// were heard of others.
	Admission  uint64            `json:"admission,omitempty"`
	Admissions map[string]uint64 `json:"admissions,omitempty"`
}

// openIdentity reads or makes the identity of dir for nodeID.
func openIdentity(dir, nodeID string) (*Identity, error) {
	id := &Identity{path: filepath.Join(dir, "node.json")}
	data, err := os.ReadFile(id.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		id.saved = identityFile{
			Format:     identityFormat,
			NodeID:     nodeID,
			Addresses:  map[string]string{},
			Admissions: map[string]uint64{},
		}
		return id, id.write()
	case err != nil:
		return nil, fmt.Errorf("read identity: %w", err)
	}
	var newer struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(data, &newer); err == nil && newer.Format > identityFormat {
		return nil, fmt.Errorf("data directory %s has format %d according to node.json, "+
			"but this version supports up to %d: run a newer hanode",
			dir, newer.Format, identityFormat)
	}
	if err := id.decode(data); err != nil {
		return nil, fmt.Errorf("identity file %s is corrupt: %w: "+
			"restore the file, or remove the node from the cluster, empty the directory and join again",
			id.path, err)
	}
	if id.saved.NodeID != nodeID {
		return nil, fmt.Errorf(
			"data directory %s belongs to node %q, not %q: use this node's own directory, or correct the node id",
			dir, id.saved.NodeID, nodeID,
		)
	}
	if id.saved.Addresses == nil {
		id.saved.Addresses = map[string]string{}
	}
	if id.saved.Admissions == nil {
		id.saved.Admissions = map[string]uint64{}
	}
	return id, nil
}

// decode reads the file strictly: a key that is not known is one that was changed,
// and without it the node could take itself for one of no cluster.
func (id *Identity) decode(data []byte) error {
	dec := json.NewDecoder(bytes.NewReader(data))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&id.saved); err != nil {
		return err
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return errors.New("unexpected data after the JSON object")
	}
	if id.saved.Format < 1 || id.saved.Format > identityFormat {
		return fmt.Errorf("invalid format %d", id.saved.Format)
	}
	id.saved.Format = identityFormat
	return nil
}

// ClusterID is empty until the node belongs to a cluster.
func (id *Identity) ClusterID() string {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.saved.ClusterID
}

// Admitted says that this node was admitted before it ever heard of a cluster.
func (id *Identity) Admitted() bool {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.saved.Admitted && id.saved.ClusterID == ""
}

// SetAdmitted notes an admission: the node may stop before the first entry comes.
func (id *Identity) SetAdmitted() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.saved.Admitted = true
	return id.writeLocked()
}

// Pin fixes the cluster for ever; another one is an error.
func (id *Identity) Pin(cluster string) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	switch id.saved.ClusterID {
	case cluster:
		return nil
	case "":
		id.saved.ClusterID = cluster
		return id.writeLocked()
	}
	return id.otherCluster(cluster)
}

// Join fixes the cluster that has taken this node in, and the number of that admission. The first
// one counts: a node that has told a higher number than it finds after a restart would be refused.
func (id *Identity) Join(cluster string, admission uint64) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.saved.ClusterID != "" && id.saved.ClusterID != cluster {
		return id.otherCluster(cluster)
	}
	if id.saved.ClusterID == cluster && (admission == 0 || id.saved.Admission != 0) {
		return nil
	}
	id.saved.ClusterID = cluster
	id.saved.Admission = admission
	return id.writeLocked()
}

// otherCluster is called with mu held.
func (id *Identity) otherCluster(cluster string) error {
	return fmt.Errorf("this node belongs to cluster %s, not %s: check --join and --data-dir",
		id.saved.ClusterID, cluster)
}

// Admission is the highest number that is known of a node's admissions.
func (id *Identity) Admission(node string) uint64 {
	id.mu.Lock()
	defer id.mu.Unlock()
	if node == id.saved.NodeID {
		return id.saved.Admission
	}
	return id.saved.Admissions[node]
}

// Address is where a node was last known to be.
func (id *Identity) Address(node string) (string, bool) {
	id.mu.Lock()
	defer id.mu.Unlock()
	a, ok := id.saved.Addresses[node]
	return a, ok
}

// Addresses is a copy of all.
func (id *Identity) Addresses() map[string]string {
	id.mu.Lock()
	defer id.mu.Unlock()
	return maps.Clone(id.saved.Addresses)
}

// MaxAddresses bounds what strangers can make this node remember.
const MaxAddresses = 256

// ErrManyAddresses: there is no room for another node.
var ErrManyAddresses = fmt.Errorf("the limit of %d known nodes is reached", MaxAddresses)

// Learn remembers where a node is, and its admission if that is newer than the known one. It
// reports whether either is news, which is on disk after Save.
func (id *Identity) Learn(node, address string, admission uint64) (news bool, err error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if node == id.saved.NodeID {
		return false, nil
	}
	before, known := id.saved.Admissions[node]
	if admission > before && (known || len(id.saved.Admissions) < MaxAddresses) {
		id.saved.Admissions[node] = admission
		news = true
	}
	switch before, known := id.saved.Addresses[node]; {
	case address == "" || address == before:
	case !known && len(id.saved.Addresses) >= MaxAddresses:
		err = fmt.Errorf("%w: %s", ErrManyAddresses, node)
	default:
		id.saved.Addresses[node] = address
		news = true
	}
	id.unsaved = id.unsaved || news
	return news, err
}

// Save writes what was learned since the last write, if anything. After a failure, the next write
// includes it.
func (id *Identity) Save() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	if !id.unsaved {
		return nil
	}
	return id.writeLocked()
}

// Forget drops a node that left.
func (id *Identity) Forget(node string) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	_, hasAddress := id.saved.Addresses[node]
	if _, admitted := id.saved.Admissions[node]; !hasAddress && !admitted {
		return nil
	}
	delete(id.saved.Addresses, node)
	delete(id.saved.Admissions, node)
	return id.writeLocked()
}

func (id *Identity) write() error {
	id.mu.Lock()
	defer id.mu.Unlock()
	return id.writeLocked()
}

// writeLocked replaces the file: a crash leaves the old or the new one.
func (id *Identity) writeLocked() error {
	id.unsaved = false
	data, err := json.MarshalIndent(id.saved, "", "  ")
	if err != nil {
		return fmt.Errorf("encode identity: %w", err)
	}
	return fsutil.WriteFile(id.path, append(data, '\n'))
}

// Resolve finds the address of a node by its ID.
func (id *Identity) Resolve(node raft.ServerID) (string, error) {
	if address, ok := id.Address(string(node)); ok {
		return address, nil
	}
	return "", fmt.Errorf("%w: the address of node %q is not known yet", hastate.ErrNotFound, node)
}
