// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"fmt"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/gate/jsonscan"
)

// AdapterFields select an adapter by its name, at SGLang and at TGI.
var AdapterFields = []string{"lora_path", "lora_name", "adapter_id"}

// maxAdapters bounds the different names that wait for TakeAdapters.
const maxAdapters = 1024

// IsAdapterField reports whether a field is one of AdapterFields, in any case.
func IsAdapterField(name string) bool {
	return slices.ContainsFunc(AdapterFields, func(known string) bool { return strings.EqualFold(name, known) })
}

// FindAdapters makes Scan collect the names in the AdapterFields of a JSON body or a multipart form.
func (f *Fields) FindAdapters() {
	f.finder = &jsonscan.Finder{Names: AdapterFields, OnValue: f.addAdapter}
	if f.form != nil {
		f.form.onAdapter = f.addAdapter
	}
}

func (f *Fields) addAdapter(name string) error {
	if slices.Contains(f.adapters, name) {
		return nil
	}
	if len(f.adapters) == maxAdapters {
		return fmt.Errorf("the request names more than %d adapters", maxAdapters)
	}
	f.adapters = append(f.adapters, name)
	return nil
}

// TakeAdapters returns the names that Scan has found since the last call.
func (f *Fields) TakeAdapters() []string {
	adapters := f.adapters
	f.adapters = nil
	return adapters
}
