// SPDX-License-Identifier: Apache-2.0

package testcluster

import (
	"bufio"
	"cmp"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hastate/hastate/internal/testutil/wait"
	"github.com/hastate/hastate/node"
)

// fetch sends a request with headers in the form "Name: value", and returns what arrives of the
// response.
func fetch(t *testing.T, method, url, body string, headers ...string) (int, http.Header, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	succeeds(t)(nil, err)
	for _, header := range headers {
		if name, value, ok := strings.Cut(header, ": "); ok {
			req.Header.Add(name, value)
		}
	}
	res, err := httpClient(t).Do(req)
	succeeds(t)(nil, err)
	defer res.Body.Close()
	if res.Header.Get("Content-Type") == "application/x-ndjson" {
		line, _ := bufio.NewReader(res.Body).ReadString('\n')
		return res.StatusCode, res.Header, line
	}
	data, _ := io.ReadAll(res.Body)
	return res.StatusCode, res.Header, string(data)
}

func TestHTTPAPI_AsCurlUsersExpect(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, Options{Configure: func(c *node.Config) {
			c.APIListen, c.Gate.Listen = newAddress(t), newAddress(t)
			if c.NodeID != "n1" {
				c.Instances = nil
			} else {
				c.Instances[0].Address = newAddress(t)
			}
		}})
		primary, _ := c.WaitPrimary(0)
		wait.Elapse(2 * time.Second)
		other := c.Others(primary)[0].Node()
		api, tag := "http://"+other.APIAddress()+"/v1", ""
		const session, hi = "/groups/default/sessions/a%2Fb", `{"session":{"value":"aGk=","labels":{"user":"seven"}}}`
		for _, step := range []struct {
			method, path, header, body string
			status                     int
			want                       string
		}{
			{"PUT", session, "If-Match: *", hi, 412, "does not exist"},
			{"PUT", session, "If-None-Match: *", hi, 200, ""},
			{"PUT", session, "If-None-Match: *", hi, 412, "ETag"},
			{"PUT", session, "If-Match: W/TAG", hi, 412, ""},
			{"PUT", session, "If-Match: ", hi, 400, "quotes"},
			{"PUT", session, "If-Match: TAG", `{"if_absent":true}`, 400, "not both"},
			{"POST", session + "/touch", "If-Match: TAG", "", 400, "works only"},
			{"GET", session, "If-None-Match: W/TAG", "", 304, ""},
			{"PUT", session + "/value?ttl=1d", `If-Match: "0", TAG`, "\xff{", 204, ""},
			{"PUT", session + "/value", `If-Match: "0"`, "x", 412, ""},
			{"PUT", session + "/value?epoch=999", "", "x", 409, "FENCED"},
			{"PUT", session + "/value?epoc=1", "", "x", 400, "epoc"},
			{"GET", session + "/value?level=READ_LEVEL_LOCAL", `If-None-Match: "0"`, "", 200, "\xff{"},
			{"PUT", session + "/value", "", "", 204, ""},
			{"GET", session, "", "", 200, "seven"},
			{"GET", session, "", "", 200, "86400000"},
			{"DELETE", session, `If-Match: "0"`, "", 412, ""},
			{"DELETE", session + "?epoch=0", "If-Match: TAG", "", 200, "true"},
			{"GET", session + "/value", "", "", 404, ""},
			{"GET", "/groups/default/availability?since=30d", "", "", 200, ""},
			{"GET", "/groups/default/availability?since=1s", "", "", 200, fmt.Sprint(time.Now().Unix() - 1)},
			{"GET", "/audit?since=1999-12-01T00:00:00+01:00", "", "", 200, ""},
			{"GET", "/audit?since=soon", "", "", 400, "30d"},
			{"GET", "/watch", "", "", 200, "http://" + other.GateAddress()},
			{"GET", "/groups/default/primary", "", "", 200, "PHASE_SERVING"},
		} {
			status, header, body := fetch(t, step.method, api+step.path, step.body,
				strings.Replace(step.header, "TAG", tag, 1))
			tag = cmp.Or(header.Get("ETag"), tag)
			if status != step.status || !strings.Contains(body, step.want) {
				t.Errorf("%+v: got %d %s", step, status, body)
			}
		}
		primary.Crash()
		wait.Elapse(20 * time.Second)
		for _, path := range []string{"/groups/default/primary", "/groups/default", "/groups", "/status", "/watch"} {
			_, _, body := fetch(t, "GET", api+path, "")
			if strings.Contains(body, "PHASE_SERVING") || !strings.Contains(body, "PHASE_VACANT") {
				t.Errorf("%s without a primary: %s", path, body)
			}
		}
	})
}
