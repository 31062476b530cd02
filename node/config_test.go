// SPDX-License-Identifier: Apache-2.0

package node

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/credentials"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/engine/adapter"
)

func validConfig() Config {
	return Config{
		NodeID: "n1", DataDir: "/data", Listen: "127.0.0.1:7000", HTTPListen: "127.0.0.1:7001", BootstrapExpect: 3,
		Join:      []string{"127.0.0.1:7002", "localhost:7003"},
		Instances: []InstanceConfig{{Attach: adapter.Config{Kind: "grpc", Target: "127.0.0.1:9000"}}},
	}
}

// Every mistake in a configuration is named, with what to do about it.
func TestConfig_Validate(t *testing.T) {
	if err := validConfig().Validate(); err != nil {
		t.Fatal(err)
	}
	several := func(n int) []InstanceConfig {
		var out []InstanceConfig
		for i := range n {
			in := validConfig().Instances[0]
			in.Group = fmt.Sprint("g", i)
			out = append(out, in)
		}
		return out
	}
	for _, test := range []struct {
		name   string
		change func(*Config)
		say    []string
	}{
		{"no node id", func(c *Config) { c.NodeID = "" }, []string{"node id is missing"}},
		{
			"node id with a space",
			func(c *Config) { c.NodeID = "n 1" },
			[]string{`node id "n 1"`, "use letters, digits"},
		},
		{
			"node id too long",
			func(c *Config) { c.NodeID = strings.Repeat("n", hastate.MaxNameBytes+1) },
			[]string{"129 bytes", "limit is 128"},
		},
		{"no data folder", func(c *Config) { c.DataDir = "" }, []string{"data dir is missing", "its own directory"}},
		{
			"listen without a port",
			func(c *Config) { c.Listen = "127.0.0.1" },
			[]string{`listen address "127.0.0.1"`, "use host:port"},
		},
		{"port out of range", func(c *Config) { c.Listen = "127.0.0.1:70000" }, []string{"a number from 1 to 65535"}},
		{
			"port by name",
			func(c *Config) { c.HTTPListen = "127.0.0.1:http" },
			[]string{"http listen", "a number from 1 to 65535"},
		},
		{
			"plaintext beyond this machine",
			func(c *Config) { c.Listen = "10.0.0.1:7000" },
			[]string{"not loopback", "configure certificates, or allow plaintext"},
		},
		{
			"API in plaintext beyond this machine",
			func(c *Config) { c.APIListen = "10.0.0.1:7200" },
			[]string{"api listen", "not loopback"},
		},
		{
			"API without a certificate",
			func(c *Config) { c.APIListen, c.ServerTLS = "127.0.0.1:0", credentials.NewTLS(nil) },
			[]string{"needs a certificate with a CA"},
		},
		{
			"every interface, nothing advertised",
			func(c *Config) { c.Listen, c.AllowPlaintext = "0.0.0.0:7000", true },
			[]string{"every interface", "advertise"},
		},
		{
			"advertise without a port",
			func(c *Config) { c.Advertise = "host" },
			[]string{"advertise address", "use host:port"},
		},
		{
			"advertise port 0",
			func(c *Config) { c.Advertise = "host:0" },
			[]string{"advertise address", "from 1 to 65535"},
		},
		{
			"advertise 0.0.0.0",
			func(c *Config) { c.Advertise = "0.0.0.0:7000" },
			[]string{`advertise address "0.0.0.0:7000" is unspecified`},
		},
		{"advertise [::]", func(c *Config) { c.Advertise = "[::]:7000" }, []string{"is unspecified"}},
		{"advertise no host", func(c *Config) { c.Advertise = ":7000" }, []string{"is unspecified"}},
		{
			"gate advertise [::]",
			func(c *Config) { c.Gate.Listen, c.Gate.Advertise = "127.0.0.1:0", "[::]:80" },
			[]string{"gate advertise", "is unspecified"},
		},
		{
			"join URL",
			func(c *Config) { c.Join = []string{"http://host:7000/"} },
			[]string{"join address", "is a URL", "write host:7000"},
		},
		{
			"target URL for grpc",
			func(c *Config) { c.Instances[0].Attach.Target = "grpc://localhost:1" },
			[]string{"is a URL"},
		},
		{
			"instance URL behind a gate",
			func(c *Config) { c.Gate.Listen, c.Instances[0].Address = "127.0.0.1:0", "http://host" },
			[]string{"instance 0: address", "is a URL"},
		},
		{
			"gate without a port",
			func(c *Config) { c.Gate.Listen = "127.0.0.1" },
			[]string{"gate listen address", "use host:port"},
		},
		{
			"gate in plaintext beyond this machine",
			func(c *Config) { c.Gate.Listen = "10.0.0.1:80" },
			[]string{"gate listen", "give the gate a certificate"},
		},
		{
			"gate with limits below 0",
			func(c *Config) { c.Gate.Listen, c.Gate.Limits.Held = "127.0.0.1:0", -1 },
			[]string{"held is negative"},
		},
		{
			"join without a port",
			func(c *Config) { c.Join = []string{"host"} },
			[]string{`join address "host"`, "use host:port"},
		},
		{
			"join of a very long address",
			func(c *Config) { c.Join = []string{strings.Repeat("h", 2000) + ":1"} },
			[]string{"longer than"},
		},
		{
			"too many founders",
			func(c *Config) { c.BootstrapExpect = 10 },
			[]string{"bootstrap expect is 10", "use 1, 3 or 5"},
		},
		{"fewer than no founders", func(c *Config) { c.BootstrapExpect = -1 }, []string{"bootstrap expect is -1"}},
		{"a founder that does not vote", func(c *Config) { c.Replica = true }, []string{"replica", "are voters"}},
		{
			"profile that does not hold together",
			func(c *Config) { c.Profile.Heartbeat, c.Profile.Name = time.Second, "own" },
			[]string{"profile own", "must be more than 0"},
		},
		{"group with a slash", func(c *Config) { c.Instances[0].Group = "a/b" }, []string{"instance 0", `group "a/b"`}},
		{
			"two instances of a group",
			func(c *Config) { c.Instances = append(c.Instances, c.Instances[0]) },
			[]string{"instance 1", "already"},
		},
		{
			"too many instances",
			func(c *Config) { c.Instances = several(MaxInstances + 1) },
			[]string{"1025 instances", "at most 1024"},
		},
		{"instance of no kind", func(c *Config) { c.Instances[0].Attach.Kind = "" }, []string{"instance 0"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := validConfig()
			test.change(&c)
			err := c.Validate()
			if err == nil {
				t.Fatal("it is accepted")
			}
			for _, want := range test.say {
				if !strings.Contains(err.Error(), want) {
					t.Errorf("%q does not say %q", err, want)
				}
			}
			if _, err := Open(c); err == nil {
				t.Error("a node opens with it")
			}
		})
	}
	// All mistakes at once, not the first alone.
	c := validConfig()
	c.NodeID, c.DataDir, c.BootstrapExpect = "", "", 42
	if err := c.Validate(); err == nil || strings.Count(err.Error(), "\n") < 2 {
		t.Errorf("three mistakes give %q", err)
	}
}
