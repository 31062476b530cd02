// SPDX-License-Identifier: Apache-2.0

package input

import (
	"bytes"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"strings"
)

const byteOrderMark = "\ufeff"

// pemLineEnds turns each line end into a newline. In a bundle, a byte order mark begins the next file.
var pemLineEnds = strings.NewReplacer("\r\n", "\n", "\r", "\n", byteOrderMark, "\n")

// ReadPEM reads a PEM file, whose lines may be indented. It refuses two blocks on one line, which
// encoding/pem would skip silently, so that a CA in a bundle would not be trusted.
func ReadPEM(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if len(data) == 0 {
		return nil, fmt.Errorf("%s is empty, so it holds no PEM certificate or key", path)
	}
	var clean []byte
	for line := range strings.Lines(pemLineEnds.Replace(string(Text(data)))) {
		if strings.Contains(line, "----------BEGIN ") {
			return nil, fmt.Errorf("%s has a PEM block that begins on the last line of another: "+
				"put a line break before -----BEGIN", path)
		}
		clean = append(clean, strings.TrimSpace(line)+"\n"...)
	}
	return clean, nil
}

// KeyPair is tls.X509KeyPair with an error that names an encrypted key as the cause.
func KeyPair(cert, key []byte) (tls.Certificate, error) {
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil &&
		(bytes.Contains(key, []byte("BEGIN ENCRYPTED PRIVATE KEY")) ||
			bytes.Contains(key, []byte("Proc-Type: 4,ENCRYPTED"))) {
		return pair, errors.New("the private key is encrypted with a passphrase, which is not supported: " +
			"decrypt it with 'openssl pkey -in KEY -out NEW_KEY'")
	}
	return pair, err
}
