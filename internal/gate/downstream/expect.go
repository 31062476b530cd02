// SPDX-License-Identifier: Apache-2.0

package downstream

import (
	"net/http"
	"reflect"
)

// ForgetExpect lets the headers of an HTTP/1 response go out while another goroutine waits for more of
// the request's body. It must follow WriteHeader, with "Connection: close".
//
// If a request had "Expect: 100-continue", net/http takes the body's lock before it sends the headers,
// only to decide whether to close the connection. A pending Read holds that lock, so a client that
// waits for the response would wait forever. So this clears net/http's own field.
//
// No public API does that. EnableFullDuplex does not skip the lock, and a read deadline cancels the
// request, which ends a two-way stream. If Go renames the field, the proxy's TestStream_BothWays hangs.
func ForgetExpect(w http.ResponseWriter) {
	for {
		wrapper, isWrapped := w.(interface{ Unwrap() http.ResponseWriter })
		if !isWrapped {
			break
		}
		w = wrapper.Unwrap()
	}

	response := reflect.Indirect(reflect.ValueOf(w))
	if response.Kind() != reflect.Struct || response.Type().PkgPath() != "net/http" {
		return
	}
	if field := response.FieldByName("ecReader"); field.IsValid() {
		reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem().SetZero()
	}
}
