// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"os"
	"slices"

	"github.com/hastate/hastate/internal/security/confine"
)

// basicVariables are needed by every process, even if one model refers to them.
var basicVariables = []string{"PATH", "HOME", "USER", "LANG", "TMPDIR", "LD_LIBRARY_PATH", "PYTHONPATH"}

// SecretVariables returns the variables of this process that have the fleet's secrets, sorted: the
// file's own, and the credentials that backups would use.
func (p *Plan) SecretVariables() []string {
	names := p.File.SecretVariables()
	if p.backsUpToS3() && p.credentials == nil {
		names = append(names, confine.AWSCredentials()...)
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// SecretVariables returns the variables of this process from which the file takes its secrets,
// sorted. It leaves out those that clearly hold a setting, such as a path.
func (f File) SecretVariables() (names []string) {
	if f.SealSecret.Env != "" {
		names = append(names, f.SealSecret.Env)
	}
	for _, client := range f.Keys {
		for _, key := range client.Keys {
			if key.Env != "" {
				names = append(names, key.Env)
			}
		}
	}
	for _, model := range f.Models {
		names = append(names, model.Env.secretSources()...)
		for _, placement := range model.PerHost {
			names = append(names, placement.Env.secretSources()...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// secretSources returns the variables that v refers to and that may hold a secret.
func (v variables) secretSources() (names []string) {
	for name, value := range v {
		source := secretOf(value).Env
		namedLikeSecret := secretName.MatchString(name) || secretName.MatchString(source)
		isSetting := !namedLikeSecret && plainSetting.MatchString(os.Getenv(source))
		if source != "" && !isSetting && !slices.Contains(basicVariables, source) {
			names = append(names, source)
		}
	}
	return names
}
