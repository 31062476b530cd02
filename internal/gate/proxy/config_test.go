// SPDX-License-Identifier: Apache-2.0

package proxy

import (
	"crypto/tls"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

func TestRouteOptions_AreValidated(t *testing.T) {
	targets := func(names ...string) *Fallback { return &Fallback{Targets: names} }
	for want, s := range map[string]Settings{
		`route 0: unknown target "spare"`: {Routes: []Route{{Fallback: targets("spare")}}},
		"listed twice":                    {Fallback: targets("local", "local")},
		"at the end":                      {Fallback: targets("https://a.example", "local")},
		"must not contain credentials":    {Fallback: targets("https://u:secret@a.example")},
		"invalid URL":                     {Fallback: targets("ftp://a.example")},
		"needs a URL":                     {Fallback: &Fallback{Targets: []string{"local"}, Model: "m"}},
		"the default route: invalid rate": {Clients: &ClientLimits{Rate: "often"}},
		"body size":                       {Clients: &ClientLimits{BodyBytes: -1}},
		"route 0 matches every request":   {Fallback: targets("local"), Routes: []Route{{Group: "g"}}},
		"without protect":                 {AllowPaths: []string{"/a"}},
		"invalid path pattern":            {Protect: true, AllowPaths: []string{"a"}},
	} {
		err := s.Validate()
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestSettings_InvalidOptions(t *testing.T) {
	err := Settings{Resume: "often", TrustedProxies: []netip.Prefix{{}}}.Validate()
	for _, want := range []string{`resume mode "often"`, "trusted proxy 0"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v does not mention %s", err, want)
		}
	}
}

func TestLimits_FollowTheMemoryLimit(t *testing.T) {
	for name, c := range map[string]struct {
		given    Limits
		memory   int64
		kept     int64
		requests int
	}{
		"no limit": {Limits{}, 1<<63 - 1, 512 << 20, 16384},
		"small":    {Limits{}, 768 << 20, 192 << 20, 2048},
		"explicit": {Limits{KeptBytes: 1 << 30, Requests: 9000}, 768 << 20, 1 << 30, 9000},
	} {
		if l := c.given.within(c.memory); l.KeptBytes != c.kept || l.Requests != c.requests {
			t.Errorf("%s: %d bytes and %d requests, want %d and %d", name, l.KeptBytes, l.Requests, c.kept, c.requests)
		}
	}
}

func TestSettings_Validate(t *testing.T) {
	for want, s := range map[string]Settings{
		"hold time is negative":      {Limits: Limits{HoldTime: -time.Second}},
		"must begin with /":          {Routes: []Route{{Path: "chat"}}},
		"omit the scheme":            {Routes: []Route{{Host: "http://h"}}},
		"strips its path prefix":     {Routes: []Route{{StripPath: true}}},
		"use auto, always":           {Routes: []Route{{Resume: "often"}}},
		"at most 1000":               {Routes: make([]Route, 1001)},
		"TLS without a certificate":  {TLS: &tls.Config{}},
		"group of route 0 is longer": {Routes: []Route{{Group: strings.Repeat("g", 200)}}},
		"kept body is negative: o":   {Limits: Limits{KeptBody: -1}},
	} {
		if err := s.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	if err := (Settings{}).Validate(); err != nil {
		t.Error(err)
	}
}
