// SPDX-License-Identifier: Apache-2.0

package apikeys

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/security/auth"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// This file records in the cluster which API keys the clients have, and which were
// removed. Gates refuse a removed key even if their key file still has it.
//
// Each record is an ordinary session. Its ID has the key's hash, and
// its value is the key's name.

const currentPrefix, removedPrefix = "key/", auth.RemovedKeyPrefix

// ErrRemoved is matched by the error about a removed key that is listed again.
var ErrRemoved = errors.New("was removed earlier")

// ClientKeys has the names of keys, by the keys' hashes.
type ClientKeys map[string]string

// Hash identifies a key without revealing it.
func Hash(key string) string {
	sum := sha256.Sum256([]byte(key))
	return hex.EncodeToString(sum[:])
}

// RemovedID returns the ID of the session in auth.FleetGroup that exists if a key was removed.
func RemovedID(key string) string { return removedPrefix + Hash(key) }

// KeyChange is what the cluster has yet to record.
type KeyChange struct {
	// Removed are the sorted names of the keys that will stop working.
	Removed []string
	ops     []*pb.SessionOp
}

// CompareKeys finds the keys that are new in current, and those that it lacks. earlier are keys that
// may be in use although the cluster has no record of them.
func CompareKeys(ctx context.Context, c *client.Client, current, earlier ClientKeys) (KeyChange, error) {
	recorded, err := list(ctx, c, currentPrefix)
	if err != nil {
		return KeyChange{}, err
	}
	removed, err := list(ctx, c, removedPrefix)
	if err != nil {
		return KeyChange{}, err
	}
	var change KeyChange
	known := ClientKeys{}
	maps.Copy(known, earlier)
	maps.Copy(known, recorded)
	for hash, name := range known {
		if current[hash] == "" && removed[hash] == "" {
			change.Removed = append(change.Removed, name)
			change.put(removedPrefix+hash, name)
		}
		if current[hash] == "" && recorded[hash] != "" {
			change.ops = append(change.ops, &pb.SessionOp{
				Op: &pb.SessionOp_Delete{Delete: &pb.DeleteRequest{Id: currentPrefix + hash}},
			})
		}
	}
	for _, hash := range slices.Sorted(maps.Keys(current)) {
		name := current[hash]
		if removed[hash] != "" {
			return KeyChange{}, fmt.Errorf("a key of %s %w, and the gates refuse it: "+
				"use a new key, or allow this one again with 'hactl session delete --group %s %s'",
				name, ErrRemoved, auth.FleetGroup, removedPrefix+hash)
		}
		if recorded[hash] != name {
			change.put(currentPrefix+hash, name)
		}
	}
	slices.Sort(change.Removed)
	change.Removed = slices.Compact(change.Removed)
	return change, nil
}

func list(ctx context.Context, c *client.Client, prefix string) (ClientKeys, error) {
	set := ClientKeys{}
	for session, err := range c.Sessions(auth.FleetGroup).List(ctx, client.ListOptions{Prefix: prefix}) {
		if err != nil {
			return nil, fmt.Errorf("read the cluster's record of client keys: %w", err)
		}
		set[strings.TrimPrefix(session.GetId(), prefix)] = string(session.GetValue())
	}
	return set, nil
}

func (c *KeyChange) put(id, name string) {
	c.ops = append(c.ops, &pb.SessionOp{
		Op: &pb.SessionOp_Put{Put: &pb.PutRequest{Session: &pb.Session{Id: id, Value: []byte(name)}}},
	})
}

// Empty reports whether the cluster's record is current.
func (c KeyChange) Empty() bool { return len(c.ops) == 0 }

// Record writes the change. If it is interrupted, the next Compare finds the rest.
func (c KeyChange) Record(ctx context.Context, to *client.Client) error {
	for ops := range slices.Chunk(c.ops, hastate.MaxBatchOps) {
		if _, err := to.Sessions(auth.FleetGroup).Batch(ctx, ops...); err != nil {
			return fmt.Errorf("record the client keys: %w", err)
		}
	}
	return nil
}
