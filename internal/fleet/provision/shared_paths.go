// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/inference"
)

// checkSharedPaths refuses to give a model with paths to several key names, unless the model says that
// they may share what it keeps there. The gate cannot tell whose job such a request is about.
// Jobs in allow_paths count as the paths of each server of one's own.
func (f *File) checkSharedPaths(root position) error {
	opensJobs := f.allowedRules().OpenJobs()
	for _, group := range f.groups(root) {
		model := f.Models[group]
		hasJobs := len(model.Paths) > 0 || (opensJobs && slices.Contains(ownPresets, model.preset()))
		if !hasJobs || model.Shared {
			continue
		}
		paths := root.key("models").key(group).key("paths")
		if len(model.Paths) == 0 {
			paths = root.key("allow_paths")
		}
		if !paths.present() {
			paths = root.key(gateBlock).key("allow_paths")
		}

		names := slices.DeleteFunc(slices.Sorted(maps.Keys(f.Keys)), func(name string) bool {
			models := f.Keys[name].Models
			return len(models) > 0 && !slices.Contains(models, group)
		})
		if len(names) > 1 {
			return paths.errorf(
				"the keys %s could read and delete each other's jobs on these paths: add 'shared: true' to the model %s "+
					"if they may, or if its server checks the header X-HA-Client, "+
					"or else list the models of each key, as in '%s: {keys: [...], models: [...]}'",
				strings.Join(names, ", "),
				group,
				names[0],
			)
		}
	}
	return nil
}

// allowedRules returns the patterns in allow_paths and gate.allow_paths. Other checks refuse invalid ones.
func (f *File) allowedRules() inference.Rules {
	patterns := slices.Clone(f.AllowPaths)
	inGate, _ := f.Gate["allow_paths"].([]any)
	for _, pattern := range inGate {
		patterns = append(patterns, fmt.Sprint(pattern))
	}
	rules, _ := inference.Parse(patterns...)
	return rules
}
