// SPDX-License-Identifier: Apache-2.0

package clientlimit

import (
	"net/http"
	"net/netip"
	"strconv"
	"testing"
	"time"
)

func table(t *testing.T, cfg Config) *Table {
	t.Helper()
	table, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	return table
}

func from(address string, headers ...string) *http.Request {
	r := &http.Request{RemoteAddr: address, Header: http.Header{}}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Add(headers[i], headers[i+1])
	}
	return r
}

func TestRate_RefillsAndSaysWhen(t *testing.T) {
	limits, r, now := table(t, Config{Rate: "4/day"}), from("192.0.2.1:1"), time.Now()
	for range 4 {
		c, refusal := limits.Admit(r, now)
		if refusal != nil {
			t.Fatal(refusal)
		}
		c.Done()
	}
	for passed := time.Duration(0); passed < 6*time.Hour; passed += time.Hour { // refusals cost nothing
		_, refusal := limits.Admit(r, now.Add(passed))
		if refusal == nil || refusal.RetryAfter.Round(time.Second) != 6*time.Hour-passed {
			t.Fatalf("after %v: %+v", passed, refusal)
		}
	}
	if _, refusal := limits.Admit(r, now.Add(6*time.Hour+time.Second)); refusal != nil {
		t.Error(refusal)
	}
}

func TestConcurrent_CountsUntilDone(t *testing.T) {
	limits, r, now := table(t, Config{Concurrent: 1}), from("192.0.2.1:1"), time.Now()
	c, _ := limits.Admit(r, now)
	if _, refusal := limits.Admit(r, now); refusal == nil || refusal.Limit != "concurrent" {
		t.Errorf("second request: %+v", refusal)
	}
	c.Done()
	if limits.Len() != 0 {
		t.Error("an idle client without a rate is remembered")
	}
}

func TestIdentify(t *testing.T) {
	const a, b, proxy, xff = "192.0.2.1:1", "192.0.2.2:1", "10.0.0.1:1", "X-Forwarded-For"
	for name, test := range map[string]struct {
		key      string
		one, two *http.Request
		same     bool
	}{
		"ports":             {"", from(a), from("[::ffff:192.0.2.1]:2"), true},
		"addresses":         {"address", from(a), from(b), false},
		"one IPv6 network":  {"", from("[2001:db8::1]:1"), from("[2001:db8::2]:1"), true},
		"two IPv6 networks": {"", from("[2001:db8::1]:1"), from("[2001:db8:0:1::1]:1"), false},
		"untrusted sender":  {"", from(a), from(a, xff, "192.0.2.9"), true},
		"trusted proxies":   {"", from(a), from(proxy, xff, "192.0.2.9, 192.0.2.1:55", xff, "10.0.0.2"), true},
		"malformed hop":     {"", from(proxy), from(proxy, xff, "192.0.2.9, unknown"), true},
		"forms of a key":    {"api-key", from(a, "Authorization", "bearer  k"), from(b, "X-Api-Key", "k"), true},
		"keys": {
			"api-key", from(a, "Authorization", "Bearer k"), from(a, "Authorization", "Bearer l"), false,
		},
		"no key": {"api-key", from(a), from(b), false},
		"header": {"header:x-user", from(a, "X-User", "u"), from(b, "X-User", "u"), true},
		"hosts": {
			"header:Host", &http.Request{RemoteAddr: a, Host: "x"}, &http.Request{RemoteAddr: a, Host: "y"}, false,
		},
		"address as a value": {"header:x-user", from(a), from(b, "X-User", "192.0.2.1"), false},
	} {
		limits := table(t, Config{Key: test.key, Trusted: []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}})
		if same := limits.identify(test.one) == limits.identify(test.two); same != test.same {
			t.Errorf("%s: same client is %v", name, same)
		}
	}
}

func TestTable_IsBoundedAndKeepsActiveClients(t *testing.T) {
	limits, now := table(t, Config{Key: "api-key", Rate: "1/day"}), time.Now()
	admit := func(key string) *Client {
		c, _ := limits.Admit(from("", "X-Api-Key", key), now)
		return c
	}
	admit("running")
	admit("retrying").Done()
	for i := range maxIdle + 100 {
		admit(strconv.Itoa(i)).Done()
		if i%1000 == 0 && admit("retrying") != nil {
			t.Fatal("a client that keeps retrying got a new bucket")
		}
	}
	if limits.Len() != maxIdle+1 || admit("running") != nil {
		t.Errorf("%d clients, want %d including the running one", limits.Len(), maxIdle+1)
	}
}

func TestNew_RefusesInvalidLimits(t *testing.T) {
	for _, cfg := range []Config{
		{Rate: "5"},
		{Rate: "0/s"},
		{Rate: "5/0s"},
		{Rate: "5/week"},
		{Rate: "x/s"},
		{Burst: 1},
		{Concurrent: -1},
		{Key: "user"},
		{Key: "header:"},
	} {
		if _, err := New(cfg); err == nil {
			t.Errorf("%+v was accepted", cfg)
		}
	}
}
