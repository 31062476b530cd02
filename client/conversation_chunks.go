// SPDX-License-Identifier: Apache-2.0

package client

import "context"

// listAbove is how many bytes a reader must expect to need before it lists chunks. A list may bring
// up to nine more than it needs.
const listAbove = 4 * chunkBytes

// chunkReader reads a conversation's chunks, newest first.
type chunkReader struct {
	sessions *Sessions
	head     head
	// listed has the chunks of the last list, by ID.
	listed map[string][]byte
}

// read returns the bytes of a chunk that belong to the conversation. expected is about how many
// bytes the caller needs, from the end of that chunk backward.
func (r *chunkReader) read(ctx context.Context, index, expected int) ([]byte, error) {
	value, err := r.fetch(ctx, r.head.chunkID(index), expected)
	if err != nil {
		return nil, err
	}
	want := min(chunkBytes, r.head.Bytes-index*chunkBytes)
	if len(value) < want {
		return nil, errIncomplete
	}
	return value[:want], nil
}

// fetch spares a long read most of its round trips: one list has the ten chunks whose IDs differ
// only in the last digit.
func (r *chunkReader) fetch(ctx context.Context, id string, expected int) ([]byte, error) {
	if value, ok := r.listed[id]; ok {
		return value, nil
	}
	if expected <= listAbove {
		chunk, err := r.sessions.Get(ctx, id, 0)
		return chunk.GetValue(), err
	}

	r.listed = map[string][]byte{}
	for chunk, err := range r.sessions.List(ctx, ListOptions{Prefix: id[:len(id)-1]}) {
		if err != nil {
			return nil, err
		}
		r.listed[chunk.GetId()] = chunk.GetValue()
	}
	return r.listed[id], nil
}
