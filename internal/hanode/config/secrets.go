// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/hastate/hastate/internal/security/confine"
)

// A node and its model server run as one user. So "hanode install" lets only root read the node's
// secret files, and systemd passes their content to the node in a variable that the server does not
// get.

const (
	// SecretsFile is the unit's EnvironmentFile with SecretsVariable, next to the configuration file.
	SecretsFile = ".secrets.env"
	// SecretsVariable has the contents of files by their absolute paths, as JSON in base64.
	SecretsVariable = EnvPrefix + "SECRET_FILES"
)

// SecretFiles returns the settings that name a file with a key or with credentials.
func (o *Options) SecretFiles() []*string {
	paths := []*string{&o.Gate.FallbackKeyFile, &o.S3.CredentialsFile, &o.Restore.IdentityFile}
	for i := range o.Instances {
		paths = append(paths, &o.Instances[i].KeyFile)
	}
	for i := range o.Gate.Routes {
		paths = append(paths, &o.Gate.Routes[i].FallbackKeyFile)
	}
	return paths
}

// EncodeSecrets returns the content of a SecretsFile.
func EncodeSecrets(files map[string][]byte) []byte {
	encoded, _ := json.Marshal(files) // every value can be encoded
	return []byte(SecretsVariable + "=" + base64.StdEncoding.EncodeToString(encoded) + "\n")
}

// passedSecrets returns the paths of copies in memory, by the path of each file in SecretsVariable.
// The copies last as long as the process.
var passedSecrets = sync.OnceValues(func() (map[string]string, error) {
	value := os.Getenv(SecretsVariable)
	if value == "" {
		return map[string]string{}, nil
	}
	var files map[string][]byte
	if err := json.NewDecoder(base64.NewDecoder(base64.StdEncoding, strings.NewReader(value))).
		Decode(&files); err != nil {
		return nil, fmt.Errorf("%s is damaged: run 'hanode install' again", SecretsVariable)
	}

	copies := map[string]string{}
	for path, content := range files {
		fd, err := unix.MemfdCreate("secret", unix.MFD_CLOEXEC)
		if err == nil {
			_, err = unix.Write(fd, content)
		}
		if err != nil {
			return nil, fmt.Errorf("copy %s: %w", path, err)
		}
		copies[path] = fmt.Sprintf("/proc/self/fd/%d", fd)
	}
	return copies, nil
})

// withPassedSecrets returns options that name the copies of the files in SecretsVariable.
func (o Options) withPassedSecrets() (Options, error) {
	copies, err := passedSecrets()
	o.Instances = slices.Clone(o.Instances)
	o.Gate.Routes = slices.Clone(o.Gate.Routes)
	for _, path := range o.SecretFiles() {
		if copied, ok := copies[*path]; ok {
			*path = copied
		}
	}
	return o, err
}

// SecretVariables returns the names of this process's variables that the model server must not get.
func (o Options) SecretVariables() []string {
	names := o.backupVariables()
	if os.Getenv(SecretsVariable) != "" {
		names = append(names, SecretsVariable)
	}
	return names
}

// backupVariables returns the names of the variables from which backups take their credentials. In
// a fleet, a node's variables are those of its model.
func (o Options) backupVariables() []string {
	usesS3 := strings.HasPrefix(o.Backup.To, "s3://") || strings.HasPrefix(o.Restore.From, "s3://")
	if !usesS3 || o.S3.CredentialsFile != "" || o.InFleet() {
		return nil
	}
	return confine.AWSCredentials()
}

// CheckServerCredentials refuses a server that would need the backups' credentials for its weights.
func (o Options) CheckServerCredentials() error {
	command := strings.Join(o.Child.Command, " ")
	hasItsOwn := strings.Contains(command, "AWS_") ||
		os.Getenv("AWS_SHARED_CREDENTIALS_FILE") != "" || os.Getenv("AWS_PROFILE") != ""
	names := o.backupVariables()
	if len(names) == 0 || !strings.Contains(command, "s3://") || hasItsOwn {
		return nil
	}
	return fmt.Errorf("the model server loads from S3, but does not get %s, because backups use them: "+
		"put its own keys into a file, and add 'AWS_SHARED_CREDENTIALS_FILE=PATH' to the node's environment",
		strings.Join(names, " and "))
}
