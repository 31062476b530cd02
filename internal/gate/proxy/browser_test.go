// SPDX-License-Identifier: Apache-2.0

package proxy_test

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/gatetest"
)

func TestBrowser_SendsItsKeyWithoutAHeaderOfItsOwn(t *testing.T) {
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) {
		fmt.Fprintf(w, "%s %q.", r.URL.RawQuery, r.Header.Get("Authorization")+r.Header.Get("Api-Key"))
	}
	basic := func(text string) string { return "Basic " + base64.StdEncoding.EncodeToString([]byte(text)) }
	eachEntry(t, server, func(f *fleet) {
		const events = "GET /m/churn/jobs/1"
		f.expect(events+"?a=%20&hastate_key=all&b", "", `200 a=%20&b "".`, "Authorization", "")
		f.expect(events+"?hastate_key=wrong", "", "401", "Authorization", "")
		f.expect(events+"?hastate_key=chat", "", "403", "Authorization", "")
		f.expect(events, "", `200  "".`, "Authorization", basic("anyone:all"))
		f.expect(events, "", "200", "Authorization", basic("all:"))
		f.expect(events, "", "401", "Authorization", basic("all:wrong"))

		// Another site may link to a page, but not use the password that the browser has saved.
		saved := func(headers ...string) []string { return append(headers, "Authorization", basic(":all")) }
		f.expect(events, "", "200", saved("Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "document")...)
		f.expect(events, "", "401", saved("Sec-Fetch-Site", "cross-site", "Sec-Fetch-Dest", "image")...)
		f.expect("POST /jobs", "{}", "401", saved("Sec-Fetch-Site", "same-site", "Sec-Fetch-Dest", "document")...)
		f.expect("POST /jobs", "{}", "401", saved("Origin", "http://other.example")...)
		f.expect("POST /jobs", "{}", "200", saved("Origin", "http://"+f.entry.Address)...)
	})
}

func TestBrowser_KeyDoesNotReachTheServerAsTheReferer(t *testing.T) {
	server := func(_, _ string, w http.ResponseWriter, r *http.Request) { fmt.Fprintf(w, "%s.", r.Referer()) }
	eachEntry(t, server, func(f *fleet) {
		for referer, want := range map[string]string{
			"http://a.example/?hastate_key=all":       "http://a.example/",
			"http://a.example/?a=1&hastate_key=all&b": "http://a.example/?a=1&b",
			"http://a.example/?":                      "http://a.example/?",
		} {
			f.expect("GET /m/churn/jobs/1", "", "200 "+want+".", "Referer", referer)
		}
	})
}

func TestBrowser_IsAskedForAPasswordOnlyOnAServersPage(t *testing.T) {
	eachEntry(t, tellGroup, func(f *fleet) {
		for _, c := range [][3]string{
			{"Accept", "text/html,*/*", "Basic"},
			{"Referer", "http://" + f.entry.Address + "/m/churn/", "Basic"},
			{"Referer", "http://other.example/", "Bearer"},
			{"Accept", "application/json", "Bearer"},
		} {
			res, _ := gatetest.Ask(f.t, f.entry, "GET", "/m/churn/jobs/1", "", c[0], c[1])
			if got := res.Header.Get("WWW-Authenticate"); !strings.HasPrefix(got, c[2]) {
				f.t.Errorf("%s %s: got %q, want %s", c[0], c[1], got, c[2])
			}
		}
	})
}

func TestBrowser_CanReadTheGatesErrors(t *testing.T) {
	const origin = "https://app.example"
	eachEntry(t, tellGroup, func(f *fleet) {
		for path, status := range map[string]int{"/sleep": http.StatusForbidden, "/m/nobody/predict": http.StatusNotFound} {
			res, _ := gatetest.Ask(f.t, f.entry, "OPTIONS", path, "", "Origin", origin,
				"Access-Control-Request-Method", "POST", "Access-Control-Request-Headers", "authorization")
			if res.StatusCode != http.StatusNoContent ||
				res.Header.Get("Access-Control-Allow-Headers") != "authorization" {
				f.t.Errorf("the preflight of %s got %s with %v", path, res.Status, res.Header)
			}
			res, _ = gatetest.Ask(f.t, f.entry, "POST", path, "{}", "Origin", origin, "Authorization", "Bearer all")
			if res.StatusCode != status || res.Header.Get("Access-Control-Allow-Origin") != origin {
				f.t.Errorf("%s got %s with %v", path, res.Status, res.Header)
			}
		}
	})
}
