// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// maxKey bounds an API key, in bytes.
const maxKey = 8 << 10

// Key is an API key that is kept in a file. The file is read again for each request: whoever
// changes it need tell nobody. The zero value is no key.
type Key struct {
	file string

	mu sync.Mutex
	// last is the newest that was read: a file that is being written may be empty.
	last string
}

// OpenKey reads the file for the first time; empty: there is no key. The error matches
// hastate.ErrInvalid.
func OpenKey(file string) (*Key, error) {
	k := &Key{file: file}
	if file == "" {
		return k, nil
	}
	var err error
	k.last, err = readKey(file)
	if err != nil {
		return nil, fmt.Errorf("%w: API key: %w", hastate.ErrInvalid, err)
	}
	return k, nil
}

func readKey(file string) (string, error) {
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }() // it was read
	content, err := io.ReadAll(io.LimitReader(f, maxKey+1))
	if err != nil {
		return "", err
	}
	key := strings.TrimSpace(string(input.Text(content)))
	switch {
	case key == "":
		return "", fmt.Errorf("%s is empty: write the key into it", file)
	case len(content) <= maxKey && strings.ContainsFunc(key, func(r rune) bool { return r > '~' }):
		return "", fmt.Errorf(
			"%s contains a character that is not ASCII (it may be invisible): write only the key into it",
			file,
		)
	case len(content) > maxKey || strings.ContainsFunc(key, func(r rune) bool { return r <= ' ' }):
		return "", fmt.Errorf("%s contains more than one word: write only the key into it", file) // not what it holds
	}
	return key, nil
}

// Header is the value of the header Authorization; empty: there is no key.
func (k *Key) Header() string {
	if k.file == "" {
		return ""
	}
	return "Bearer " + k.get()
}

func (k *Key) get() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	if key, err := readKey(k.file); err == nil {
		k.last = key
	}
	return k.last
}

// redact takes the key out of what a server says: some repeat a wrong one.
func (k *Key) redact(said []byte) []byte {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.last == "" {
		return said
	}
	return []byte(strings.ReplaceAll(string(said), k.last, "[the API key]"))
}

// keyed gives the key to calls over gRPC.
type keyed struct{ *Key }

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (k keyed) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": k.Header()}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials: most servers listen on this
// host only.
func (k keyed) RequireTransportSecurity() bool { return false }

// call takes the key out of the errors of a call.
func (k keyed) call(
	ctx context.Context,
	method string,
	req, reply any,
	cc *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, req, reply, cc, opts...)
	if s, ok := status.FromError(err); ok && err != nil {
		return status.Error(s.Code(), string(k.redact([]byte(s.Message()))))
	}
	return err
}
