// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"maps"
	"slices"
	"strings"
)

// checkSharedPaths refuses to give a model with paths to several key names, unless the model says that
// they may share what it keeps there. The gate cannot tell whose job such a request is about.
func (f *File) checkSharedPaths(root position) error {
	for _, group := range f.groups(root) {
		model := f.Models[group]
		if len(model.Paths) == 0 || model.Shared {
			continue
		}

		names := slices.DeleteFunc(slices.Sorted(maps.Keys(f.Keys)), func(name string) bool {
			allowed := f.Keys[name].Models
			return len(allowed) > 0 && !slices.Contains(allowed, group)
		})
		if len(names) > 1 {
			return root.key("models").key(group).key("paths").errorf(
				"the keys %s could read and delete each other's jobs on these paths: add 'shared: true' to the model "+
					"if they may, or if its server checks the header X-HA-Client, "+
					"or else list the models of each key, as in '%s: {keys: [...], models: [...]}'",
				strings.Join(names, ", "), names[0])
		}
	}
	return nil
}
