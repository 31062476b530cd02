// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// maxWindow is the largest zstd window that HTTP allows (RFC 9659).
const maxWindow = 8 << 20

// decoders bounds the bodies that are decompressed at once, and with that the memory for windows.
var decoders = make(chan struct{}, 2)

// ErrEncoding is the error for a Content-Encoding that Decompress does not know.
var ErrEncoding = errors.New("the gate cannot read the request's Content-Encoding: use gzip, deflate, zstd or none")

// EncodingHeaders say how a request body is compressed. The second is SGLang's.
var EncodingHeaders = []string{"Content-Encoding", "X-Body-Compressed"}

// Encoding returns the compression of a request in lower case, or "" if there is none. Some clients
// put the character set there.
func Encoding(h http.Header) string {
	var all []string
	for _, name := range EncodingHeaders {
		for _, value := range h[name] {
			value = strings.ToLower(value)
			if !slices.Contains([]string{"", "identity", "none", "utf-8", "utf8"}, value) {
				all = append(all, value)
			}
		}
	}
	return strings.Join(all, ",")
}

// Decompress calls read with the content of a body. read must limit how much it takes, and must not
// block.
func Decompress(encoding string, body []byte, read func(io.Reader)) (err error) {
	decoders <- struct{}{}
	defer func() { <-decoders }()
	if jsonscan.ValidBytes(body) { // it is not compressed, whatever the header says
		read(bytes.NewReader(body))
		return nil
	}
	var content io.Reader
	switch src := bytes.NewReader(body); encoding {
	case "gzip", "x-gzip":
		content, err = gzip.NewReader(src)
	case "deflate":
		content, err = zlib.NewReader(src)
	case "zstd":
		var d *zstd.Decoder
		d, err = zstd.NewReader(src, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
		if err == nil {
			defer d.Close()
		}
		content = d
	default:
		return ErrEncoding
	}
	if err == nil {
		read(content)
	}
	return err
}
