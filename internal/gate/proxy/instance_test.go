// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"reflect"
	"testing"

	"github.com/hastate/hastate/internal/gate/routing"
	"github.com/hastate/hastate/internal/gate/serverside"
)

// The halves have copies of these types. A field that is added to only one of a pair would be
// dropped.
func TestInternalTypes_HaveTheSameFields(t *testing.T) {
	for public, internal := range map[reflect.Type]reflect.Type{
		reflect.TypeFor[Instance]():     reflect.TypeFor[serverside.Instance](),
		reflect.TypeFor[GroupRouting](): reflect.TypeFor[routing.Group](),
	} {
		if public.NumField() != internal.NumField() {
			t.Errorf("%v has %d fields, and %v has %d", public, public.NumField(), internal, internal.NumField())
		}
	}
}
