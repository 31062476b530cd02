// SPDX-License-Identifier: Apache-2.0

package seal

import (
	"bytes"
	"encoding/json"
	"errors"
	"math/bits"
	"os"
	"testing"
)

func sealFor(t *testing.T, text string, generation, holders int) []Part {
	t.Helper()
	parts, err := Seal([]byte(text), "", generation, holders)
	if err != nil {
		t.Fatal(err)
	}
	return parts
}

func TestOpen_NeedsAMajority(t *testing.T) {
	for holders, needed := range map[int]int{2: 2, 3: 2, 4: 3, 7: 4} {
		parts := sealFor(t, "the CA's key", 1, holders)
		for subset := uint(1); subset < 1<<holders; subset++ {
			var present [][]Part
			for i, part := range parts {
				if subset&(1<<i) != 0 {
					present = append(present, []Part{part})
				}
			}
			group := Collect(present)[0]
			plain, err := group.Open("")
			if bits.OnesCount(subset) >= needed {
				if string(plain) != "the CA's key" {
					t.Fatalf("holders %b of %d got %q, %v", subset, holders, plain, err)
				}
				continue
			}

			// Too few shares do not give the key, even without the check of their number.
			aead, _ := newCipher(combine(group.shares), "")
			if _, openErr := aead.Open(nil, nil, group.Data, nil); !errors.Is(err, ErrTooFew) || openErr == nil {
				t.Fatalf("holders %b of %d got %v and %v", subset, holders, err, openErr)
			}
		}
	}
}

func TestCollect_OneHolderCanNeitherForgeNorBlock(t *testing.T) {
	genuine := sealFor(t, "genuine", 1, 3)
	wrongShare := Part{Box: genuine[0].Box, Share: bytes.Repeat([]byte{1}, 32)}
	forged := append(sealFor(t, "forged", 9, 3), wrongShare)

	groups := Collect([][]Part{forged, genuine[1:2], genuine[2:]})
	if _, err := groups[0].Open(""); !errors.Is(err, ErrTooFew) {
		t.Errorf("the forged box: %v", err)
	}
	if plain, err := groups[1].Open(""); string(plain) != "genuine" {
		t.Errorf("got %q, %v", plain, err)
	}

	// A cloned disk is not a second holder.
	if Collect([][]Part{genuine[:1], genuine[:1]})[0].Complete() {
		t.Error("one share counts twice")
	}
}

func TestOpen_Version1(t *testing.T) {
	data, err := os.ReadFile("testdata/version1.json")
	if err != nil {
		t.Fatal(err)
	}
	var holders [][]Part
	if err := json.Unmarshal(data, &holders); err != nil {
		t.Fatal(err)
	}
	group := Collect(holders)[0]
	if plain, err := group.Open("secret"); string(plain) != "sealed by 0.7.0" {
		t.Errorf("got %q, %v", plain, err)
	}
	if _, err := group.Open(""); !errors.Is(err, ErrSecret) {
		t.Errorf("without the secret: %v", err)
	}
}
