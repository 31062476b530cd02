// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"sync"

	"golang.org/x/net/http/httpguts"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
)

// maxKey bounds an API key, in bytes.
const maxKey = 8 << 10

// Key is an API key that is kept in a file. The file is read again for each request: whoever
// changes it need tell nobody. It has a bearer token, or a header such as "X-API-Key: KEY". The zero
// value is no key.
type Key struct {
	file string

	mu sync.Mutex
	// last is the newest that was read: a file that is being written may be empty.
	last credential
}

// credential is the content of a key's file.
type credential struct {
	header string
	// scheme is empty, or ends in a space.
	scheme string
	secret string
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

func readKey(file string) (credential, error) {
	f, err := os.Open(file)
	if err != nil {
		return credential{}, err
	}
	defer func() { _ = f.Close() }() // it was read
	content, err := io.ReadAll(io.LimitReader(f, maxKey+1))
	if err != nil {
		return credential{}, err
	}
	key := strings.TrimSpace(string(input.Text(content)))
	switch {
	case key == "":
		return credential{}, fmt.Errorf("%s is empty: write the key into it", file)
	case len(content) <= maxKey && strings.ContainsFunc(key, func(r rune) bool { return r > '~' }):
		return credential{}, fmt.Errorf(
			"%s contains a character that is not ASCII (it may be invisible): write only the key into it",
			file,
		)
	}
	parsed, ok := parseKey(key)
	if len(content) > maxKey || !ok {
		return credential{}, fmt.Errorf( // not what it holds
			`%s contains more than one word: write only the key into it, or a header such as "X-API-Key: KEY"`,
			file,
		)
	}
	return parsed, nil
}

// parseKey reads "KEY", "HEADER: KEY" or "HEADER: SCHEME KEY".
func parseKey(text string) (_ credential, ok bool) {
	if strings.ContainsFunc(text, func(r rune) bool { return r < ' ' }) {
		return credential{}, false
	}
	words := strings.Fields(text)
	if len(words) == 1 {
		return credential{header: "Authorization", scheme: "Bearer ", secret: text}, true
	}

	header, isHeader := strings.CutSuffix(words[0], ":")
	parsed := credential{header: http.CanonicalHeaderKey(header), secret: words[len(words)-1]}
	if len(words) == 3 {
		parsed.scheme = words[1] + " "
	}
	return parsed, isHeader && len(words) <= 3 && httpguts.ValidHeaderFieldName(header)
}

// Header is the value of the header that HeaderName returns; empty: there is no key.
func (k *Key) Header() string {
	key := k.get()
	return key.scheme + key.secret
}

// HeaderName is the header that has the key: Authorization, unless the file names another. It does
// not read the file, so call it after Header.
func (k *Key) HeaderName() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return cmp.Or(k.last.header, "Authorization")
}

func (k *Key) get() credential {
	if k.file == "" {
		return credential{}
	}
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
	if k.last.secret == "" {
		return said
	}
	return []byte(strings.ReplaceAll(string(said), k.last.secret, "[the API key]"))
}

// keyed gives the key to calls over gRPC.
type keyed struct{ *Key }

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (k keyed) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	key := k.get()
	return map[string]string{strings.ToLower(key.header): key.scheme + key.secret}, nil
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
