// SPDX-License-Identifier: Apache-2.0

package provision

import "github.com/hastate/hastate/internal/gate/apikeys"

const (
	// PlainKeysFile is where "hanode install" keeps a directory's GateKeysFile for root. The installed
	// GateKeysFile has only hashes.
	PlainKeysFile = "." + GateKeysFile
	// CredentialsFile has the backups' credentials for S3.
	CredentialsFile = credentialsFile
)

// RevealKeys gives a host's installed files the GateKeysFile that they were installed from, unless
// that file has been edited on the host.
func (f Files) RevealKeys() {
	plain, found := f[PlainKeysFile]
	delete(f, PlainKeysFile)
	hashed, _ := apikeys.Hashed(PlainKeysFile, []byte(plain)) // an invalid file matches none
	if found && string(hashed) == f[GateKeysFile] {
		f[GateKeysFile] = plain
	}
}
