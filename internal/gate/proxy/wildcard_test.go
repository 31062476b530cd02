// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"testing"

	"github.com/hastate/hastate/internal/gate/proxy"
)

func TestWildcard_OpensTheRoot(t *testing.T) {
	for first, paths := range map[string]proxy.GroupPaths{
		"chat":  {Stateless: []string{"GET:/**"}},
		"fraud": {Paths: []string{"/**"}},
	} {
		eachEntry(t, tellGroup, func(f *fleet) {
			f.expect("GET /", "", "200 "+first+" / ")
			f.expect("GET /m/fraud/", "", "200 fraud / ")
			f.expect("GET /m/fraud", "", "200 fraud / ")
			f.expect("GET /m/fraud/?q=1", "", "200 fraud / ")
			f.expect("GET /m/churn/", "", "403")
		}, withKinds, func(c *proxy.Config) {
			c.Group = first
			c.Groups["fraud"] = paths
		})
	}
}

func TestWildcard_GetsNoRequestThatNamesAnotherModel(t *testing.T) {
	for pattern, mistyped := range map[string][]string{
		"/**":    {"//v1/chat/completions", "/v1/chat/completion", "/v1/v1/chat/completions", "/"},
		"/v1/**": {"/v1/chat/completion", "/v1/v1/chat/completions"},
	} {
		eachEntry(t, tellGroup, func(f *fleet) {
			for _, path := range mistyped {
				f.expect("POST "+path, `{"model":"chat"}`, "403")
				f.expect("POST "+path, formWith("file", "x", "model", "org/video-1"), "403", asForm...)
				f.expect("POST "+path+"?model=chat", `{}`, "403")
				if seen := f.takeSeen(); len(seen) > 0 {
					f.t.Errorf("%s has reached %v", path, seen)
				}

				f.expect("POST "+path, `{"model":"fraud"}`, "200 fraud")
				f.expect("POST "+path, `{"model":"linear"}`, "200 fraud")
				f.expect("POST /m/fraud"+path, `{"model":"chat"}`, "200 fraud")
				f.takeSeen()
			}
			f.expect("POST /v1/ask", `{"model":"chat"}`, "200 fraud")
			f.expect("POST /cars/1", `{"model":"chat"}`, "200 fraud")
		}, withKinds, func(c *proxy.Config) {
			c.Groups["fraud"] = proxy.GroupPaths{Paths: []string{pattern, "/v1/ask", "/cars/*"}}
		})
	}
}
