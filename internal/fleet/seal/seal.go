// SPDX-License-Identifier: Apache-2.0

// Package seal encrypts data for several holders, so that a majority of them can open it, and fewer
// learn nothing and can forge nothing. Each holder gets the same box, and one share of its key.
package seal

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/aes"
	"crypto/cipher"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
)

const (
	// version is the format of a Part.
	version = 1
	// MinHolders is the least number of holders that can open a box. One alone never can.
	MinHolders = 2
	// maxPlainBytes limits what Open decompresses.
	maxPlainBytes = 256 << 20
)

var (
	// ErrTooFew is returned if the parts lack a majority of the shares.
	ErrTooFew = errors.New("too few shares")
	// ErrSecret is returned if the box was sealed with another secret.
	ErrSecret = errors.New("it was sealed with another secret")
	// ErrNoSecret is returned if a secret is given for a box that has none. The holders alone could
	// have made that box.
	ErrNoSecret = errors.New("it was sealed without a secret")
)

// Box is what all holders have in common.
type Box struct {
	Version int `json:"version"`
	// Generation grows with each box that replaces another.
	Generation int `json:"generation"`
	// Shares has the SHA-256 of each holder's share, so that a wrong share is simply ignored.
	Shares [][]byte `json:"shares"`
	// HasSecret is set if the key also depends on a secret that no holder has.
	HasSecret bool `json:"has_secret,omitempty"`
	// Data is compressed with gzip, and encrypted with AES-256-GCM.
	Data []byte `json:"data"`
}

// ID identifies the whole content of a box.
func (b Box) ID() string {
	encoded, _ := json.Marshal(b) // every field can be encoded
	return fmt.Sprintf("%d-%.16x", b.Generation, sha256.Sum256(encoded))
}

// Needed returns how many holders can open the box.
func (b Box) Needed() int { return max(len(b.Shares)/2+1, MinHolders) }

// Part is what one holder keeps.
type Part struct {
	Box
	Share []byte `json:"share"`
}

// Seal returns one part for each of at least MinHolders holders. secret may be "".
func Seal(plain []byte, secret string, generation, holders int) ([]Part, error) {
	box := Box{Version: version, Generation: generation, HasSecret: secret != "", Shares: make([][]byte, holders)}
	key, shares, err := split(holders, box.Needed())
	if err != nil {
		return nil, err
	}
	for i, share := range shares {
		box.Shares[i] = digest(share)
	}

	var compressed bytes.Buffer
	writer := gzip.NewWriter(&compressed)
	_, _ = writer.Write(plain) // it writes to memory
	_ = writer.Close()
	aead, err := newCipher(key, secret)
	if err != nil {
		return nil, err
	}
	box.Data = aead.Seal(nil, nil, compressed.Bytes(), nil)

	parts := make([]Part, holders)
	for i, share := range shares {
		parts[i] = Part{Box: box, Share: share}
	}
	return parts, nil
}

// Group is a box, with the valid shares that were found for it.
type Group struct {
	Box
	// shares is by the holder's number, counted from 1.
	shares map[int][]byte
}

// Complete reports whether there are enough shares to open the box.
func (g Group) Complete() bool { return len(g.shares) >= g.Needed() }

// HasMajorityOf reports whether the box is complete, and most of that many holders have it. Complete
// trusts the box's own number of holders, so any two could make up a box that it accepts.
func (g Group) HasMajorityOf(holders int) bool { return g.Complete() && len(g.shares) > holders/2 }

// Found returns how many shares there are.
func (g Group) Found() int { return len(g.shares) }

// Collect sorts the parts of each holder by their box, newest first. It takes only one share of a
// box from a holder, so that no holder can make up a complete box.
func Collect(holders [][]Part) (groups []Group) {
	indexOf := map[string]int{}
	for _, parts := range holders {
		taken := map[string]bool{}
		for _, part := range parts {
			id := part.ID()
			sum := digest(part.Share)
			number := 1 + slices.IndexFunc(part.Shares, func(listed []byte) bool { return bytes.Equal(listed, sum) })
			if number == 0 || taken[id] {
				continue
			}
			taken[id] = true
			if _, known := indexOf[id]; !known {
				indexOf[id] = len(groups)
				groups = append(groups, Group{Box: part.Box, shares: map[int][]byte{}})
			}
			groups[indexOf[id]].shares[number] = part.Share
		}
	}
	slices.SortStableFunc(groups, func(a, b Group) int { return cmp.Compare(b.Generation, a.Generation) })
	return groups
}

// Open returns what was sealed.
func (g Group) Open(secret string) ([]byte, error) {
	if !g.Complete() {
		return nil, ErrTooFew
	}
	if g.Version != version {
		return nil, fmt.Errorf("it has version %d, and this hactl reads %d: upgrade hactl", g.Version, version)
	}
	if !g.HasSecret && secret != "" {
		return nil, ErrNoSecret
	}
	aead, err := newCipher(combine(g.shares), secret)
	if err != nil {
		return nil, err
	}
	compressed, err := aead.Open(nil, nil, g.Data, nil)
	if err != nil && g.HasSecret {
		return nil, ErrSecret
	}
	if err != nil {
		return nil, err
	}
	reader, err := gzip.NewReader(bytes.NewReader(compressed))
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.LimitReader(reader, maxPlainBytes))
}

func newCipher(key []byte, secret string) (cipher.AEAD, error) {
	derived, err := hkdf.Key(sha256.New, key, []byte(secret), "hastate seal", 32)
	if err != nil {
		return nil, err
	}
	block, err := aes.NewCipher(derived)
	if err != nil {
		return nil, err
	}
	return cipher.NewGCMWithRandomNonce(block)
}

func digest(share []byte) []byte {
	sum := sha256.Sum256(share)
	return sum[:]
}
