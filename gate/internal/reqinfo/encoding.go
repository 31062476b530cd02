// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"net/http"
	"strings"

	"github.com/klauspost/compress/zstd"
)

// maxWindow is the largest zstd window that HTTP allows (RFC 9659).
const maxWindow = 8 << 20

// decoders bounds the bodies that are decompressed at once, and with that the memory for windows.
var decoders = make(chan struct{}, 2)

// ErrEncoding is the error for a Content-Encoding that Decompress does not know.
var ErrEncoding = errors.New("the gate cannot read the request's Content-Encoding: use gzip, deflate, zstd or none")

// Encoding returns the Content-Encoding of a request in lower case, or "" if it is not compressed.
func Encoding(h http.Header) string {
	if encoding := strings.ToLower(strings.Join(h["Content-Encoding"], ",")); encoding != "identity" {
		return encoding
	}
	return ""
}

// Decompress calls read with the content of a body. read must limit how much it takes, and must not block.
func Decompress(encoding string, body []byte, read func(io.Reader)) (err error) {
	decoders <- struct{}{}
	defer func() { <-decoders }()
	var content io.Reader
	switch src := bytes.NewReader(body); encoding {
	case "gzip", "x-gzip":
		content, err = gzip.NewReader(src)
	case "deflate":
		content, err = zlib.NewReader(src)
	case "zstd":
		var d *zstd.Decoder
		if d, err = zstd.NewReader(src, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow)); err == nil {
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
