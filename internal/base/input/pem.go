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

// pemRepairs undoes what editors and cat(1) do to PEM files. encoding/pem would silently skip the
// blocks concerned, which in a CA bundle means that one CA is not trusted.
var pemRepairs = strings.NewReplacer(byteOrderMark, "\n", "\r\n", "\n", "\r", "\n", "----------BEGIN ",
	"-----\n-----BEGIN ")

// ReadPEM reads a PEM file. It accepts byte order marks, UTF-16, any line ending, indented lines,
// and files that were concatenated without a final newline.
func ReadPEM(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	if len(data) == 0 {
		return nil, fmt.Errorf("%s is empty, so it holds no PEM certificate or key", path)
	}
	var clean []byte
	for line := range strings.Lines(pemRepairs.Replace(string(Text(data)))) {
		clean = append(append(clean, strings.TrimSpace(line)...), '\n')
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
