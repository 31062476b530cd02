// SPDX-License-Identifier: Apache-2.0

package seal

import (
	"crypto/rand"
	"math/big"
	"slices"
)

// Shamir's secret sharing: the key is a random polynomial's value at 0, and holder i has its value at i.

// prime is the order of the field, 2^255 - 19.
var prime = new(big.Int).Sub(new(big.Int).Lsh(big.NewInt(1), 255), big.NewInt(19))

func encode(value *big.Int) []byte { return value.FillBytes(make([]byte, 32)) }

// split returns a new key, and shares of which any needed ones determine it.
func split(holders, needed int) (key []byte, shares [][]byte, err error) {
	coefficients := make([]*big.Int, needed)
	for i := range coefficients {
		coefficients[i], err = rand.Int(rand.Reader, prime)
		if err != nil {
			return nil, nil, err
		}
	}
	for x := 1; x <= holders; x++ {
		y := new(big.Int)
		for _, coefficient := range slices.Backward(coefficients) {
			y.Mul(y, big.NewInt(int64(x)))
			y.Add(y, coefficient)
			y.Mod(y, prime)
		}
		shares = append(shares, encode(y))
	}
	return encode(coefficients[0]), shares, nil
}

// combine returns the key, by Lagrange interpolation. shares is by the holder's number.
func combine(shares map[int][]byte) []byte {
	key := new(big.Int)
	for x, share := range shares {
		term := new(big.Int).SetBytes(share)
		for other := range shares {
			if other == x {
				continue
			}
			difference := new(big.Int).Mod(big.NewInt(int64(other-x)), prime)
			term.Mul(term, big.NewInt(int64(other)))
			term.Mul(term, difference.ModInverse(difference, prime))
			term.Mod(term, prime)
		}
		key.Add(key, term)
	}
	return encode(key.Mod(key, prime))
}
