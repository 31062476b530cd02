// SPDX-License-Identifier: Apache-2.0

//go:build linux

package provision

import (
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

const blocksFile = `hosts: [a, b]
witness: w
backup_to: /mnt/backups
allow_paths: [/metrics]
x-limits: &limits {rate: 10/s}
gate:
  allow_paths: /version, /ui/**
  limits: {hold_time: 1m}
  client: *limits
  balance: spill
instance: {timeout: 7s, stall: {idle: 3m, decode: 2m}}
node:
  log: {level: debug}
  api_listen: ":7201"
  backup: {keep: 5}
  child: {log: "/var/log/hanode/{node}.log"}
per_host:
  b: {instance: {weight: "2.5", tags: {zone: east}}}
  w: {gate: {client: {rate: 1/s}}, node: {nice: 0}}
models:
  chat:
    preset: vllm
    command: vllm serve /m
    gate:
      fallback: [standby, "https://api.test/v1"]
      fallback_key_file: api-key
      client: {concurrent: 4}
      stop_timeout: 1m
    instance: {capacity: 8, weight: 3, metrics: "http://127.0.0.1:{port2}/metrics"}
    per_host: {b: {instance: {capacity: 16}}}
  embed: {preset: llamacpp, command: llama-server --metrics, single_primary: true, stall: {idle: 1m}}
`

// applyChecked is apply with hanode's own checks.
func applyChecked(t *testing.T, dir, text string) *Plan {
	t.Helper()
	put(t, dir, FleetFile, text)
	return run(t, Request{Dir: dir, CheckNode: config.CheckGenerated})
}

// optionsOf returns what hanode reads from a node's directory.
func optionsOf(t *testing.T, dir, node string) config.Options {
	t.Helper()
	var o config.Options
	if err := config.ReadFile(filepath.Join(dir, node, ConfigFile), &o); err != nil {
		t.Fatal(err)
	}
	return o
}

func dirWithKey(t *testing.T) string {
	t.Helper()
	dir := memdir.New(t)
	put(t, dir, "api-key", "sk-1\n")
	return dir
}

func TestSettings_ReachTheirNodes(t *testing.T) {
	dir := dirWithKey(t)
	if p := applyChecked(t, dir, blocksFile); len(p.Warnings) > 0 {
		t.Errorf("warnings: %q", p.Warnings)
	}
	host := optionsOf(t, dir, "a")
	witness := optionsOf(t, dir, "w")
	chatA := optionsOf(t, dir, "a/chat-1")
	chatB := optionsOf(t, dir, "b/chat-1")
	embed := optionsOf(t, dir, "a/embed-1")

	for _, c := range []struct {
		what string
		got  any
		want any
	}{
		{"the fleet's node", []string{host.Log.Level, embed.Log.Level}, []string{"debug", "debug"}},
		{"only the host's node", []string{host.APIListen, chatA.APIListen}, []string{":7201", ""}},
		{"backups", []any{host.Backup.Keep, host.Backup.To, chatA.Backup.Keep}, []any{5, "/mnt/backups", 0}},
		{"only a server", []string{host.Child.Log, chatA.Child.Log}, []string{"", "/var/log/hanode/a-chat-1.log"}},
		{"the fleet's gate", witness.Gate.Limits.HoldTime, time.Minute},
		{"paths add up", host.Gate.AllowPaths, []string{"/version", "/ui/**", "/metrics"}},
		{"a model's gate", []any{chatA.Gate.StopTimeout, embed.Gate.StopTimeout}, []any{time.Minute, time.Duration(0)}},
		{"a model's route elsewhere", embed.Gate.Routes[0].Fallback, []string{"standby", "https://api.test/v1"}},
		{"another model's route", len(embed.Gate.Routes[1].Fallback), 0},
		{"merged limits", host.Gate.Routes[0].Client, config.ClientLimits{Rate: "10/s", Concurrent: 4}},
		{"the witness's limits", witness.Gate.Routes[0].Client, config.ClientLimits{Rate: "1/s", Concurrent: 4}},
		{"single_primary", []string{host.Gate.Routes[0].Balance, host.Gate.Routes[1].Balance}, []string{"spill", ""}},
		{"stall wins", embed.Instances[0].Stall, config.Stall{Decode: 2 * time.Minute, Idle: time.Minute}},
		{"a host over a model", []float64{chatA.Instances[0].Weight, chatB.Instances[0].Weight}, []float64{3, 2.5}},
		{"a model on a host", []int{chatA.Instances[0].Capacity, chatB.Instances[0].Capacity}, []int{8, 16}},
		{"a placeholder", chatA.Instances[0].Metrics, "http://127.0.0.1:7402/metrics"},
		{"a file", get(dir, "w/"+witness.Gate.Routes[0].FallbackKeyFile), "sk-1\n"},
		{"a file for a server", get(dir, "a/embed-1/"+embed.Gate.Routes[0].FallbackKeyFile), "sk-1\n"},
	} {
		if !reflect.DeepEqual(c.got, c.want) {
			t.Errorf("%s: got %v, want %v", c.what, c.got, c.want)
		}
	}

	if p := applyChecked(t, dir, blocksFile); len(p.Changes) > 0 {
		t.Errorf("the same file changes %v", p.Changes)
	}
	p := applyChecked(t, dir, strings.Replace(blocksFile, "      fallback_key_file: api-key\n", "", 1))
	if key := get(dir, "w/"+witness.Gate.Routes[0].FallbackKeyFile); key != "" {
		t.Errorf("a key that is no longer used stays: %q", key)
	}
	expect(t, fmt.Sprint(p.Changes), "!sk-1")
}

func TestSettings_OfASingleModelAndOwnRoutes(t *testing.T) {
	dir := memdir.New(t)
	const file = "hosts: a\ngate: {routes: [{path: /all, standbys: true}], warm: false}\n" +
		"models: {%s: {preset: vllm, command: vllm serve /m, gate: {fallback: standby}}}"
	applyChecked(t, dir, fmt.Sprintf(file, "default"))
	gate := optionsOf(t, dir, "a").Gate
	if gate.Warm || len(gate.Routes) != 1 || !slices.Equal(gate.Fallback, []string{"standby"}) {
		t.Errorf("%+v", gate)
	}

	applyChecked(t, dir, fmt.Sprintf(file, "chat"))
	routes := optionsOf(t, dir, "a").Gate.Routes
	if len(routes) != 2 || routes[0].Path != "/all" || routes[0].Fallback != nil || len(routes[1].Fallback) != 1 {
		t.Errorf("%+v", routes)
	}
}

func TestSettings_ErrorsNameTheirLine(t *testing.T) {
	for _, c := range []struct{ old, changed, want string }{
		{"hold_time: 1m", "holdtime: 1m", `line 8: gate.limits.holdtime: key "holdtime" is not known (did you mean`},
		{"hold_time: 1m", "hold_time: soon", `line 8: gate.limits.hold_time: invalid value "soon"`},
		{"{rate: 10/s}", "{rate: often}", "line 5: gate.client.rate: client limits of route 0"},
		{"balance: spill", "balance: evenly", `line 10: gate.balance: unknown balance mode "evenly"`},
		{"level: debug", "level: loud", `line 13: node.log.level: log level "loud" is not known`},
		{"keep: 5", "keep: -5", "line 15: node.backup.keep: node.backup.keep in fleet.yaml"},
		{`":7201"`, `":7101"`, "line 14: node.api_listen: http listen address"},
		{"{node}.log", "server.log", "line 16: node.child.log: each server needs its own file"},
		{"nice: 0", "nice: 40", "line 19: per_host.w.node.nice: nice 40 must be between"},
		{"node: {nice: 0}", "instance: {weight: 1}", "line 19: per_host.w.instance.weight: this host has no model"},
		{"  w: {", "  x: {", "line 19: per_host.x: it is not in hosts or witness"},
		{"https://api", "http://api", "line 25: models.chat.gate.fallback: gate fallback host"},
		{"file: api-key", "file: missing", "line 26: models.chat.gate.fallback_key_file: open "},
		{"stop_timeout: 1m", "limits: {held: 1}", "line 28: models.chat.gate.limits.held: it applies to the requests"},
		{"capacity: 16", "capacity: -1", "line 30: models.chat.per_host.b.instance.capacity: capacity must not be"},
		{"stall: {idle: 1m}", "canary: {body: x}", "line 31: models.embed.canary.body: canary.body needs canary.path"},
		{"api_listen", "data_dir", "line 14: node.data_dir: it cannot be set here"},
		{"instance: {timeout", "instance: 3\nx-y: {timeout", "line 11: instance: expected keys of hanode.yaml"},
	} {
		dir := dirWithKey(t)
		put(t, dir, FleetFile, strings.Replace(blocksFile, c.old, c.changed, 1))
		_, err := NewPlan(Request{Dir: dir, CheckNode: config.CheckGenerated})
		expect(t, fmt.Sprint(err), c.want)
	}
}

func TestSettings_RestartOnlyWhatAReloadCannotKeep(t *testing.T) {
	const file = "hosts: a\nmodels: {m: {preset: vllm, command: vllm serve /m, instance: {%s}}}"
	dir := memdir.New(t)
	var installed Files
	for i, c := range []struct {
		settings string
		restarts bool
	}{
		{"", false},
		{"capacity: 4", false},
		{"fence: kill", true},
		{"", true},
	} {
		p := applyChecked(t, dir, fmt.Sprintf(file, c.settings))
		wanted, err := p.HostFiles(p.Hosts[0])
		if err != nil {
			t.Fatal(err)
		}
		d := Compare(p.Hosts[0], installed, wanted)
		if i > 0 && (len(d.Changes) != 1 || len(p.Install) != 1 || c.restarts != (len(d.Interrupted) > 0)) {
			t.Errorf("%q: %+v", c.settings, d)
		}
		installed = wanted
	}
}

func TestSettings_FollowAReplacedHost(t *testing.T) {
	dir := dirWithKey(t)
	applyChecked(t, dir, blocksFile)
	run(t, Request{Dir: dir, Replace: "b", Hosts: []string{"c"}, CheckNode: config.CheckGenerated})
	if in := optionsOf(t, dir, "c/chat-1").Instances[0]; in.Tags.Zone != "east" || in.Capacity != 16 {
		t.Errorf("%+v", in)
	}
}

// keysOfType returns a value of the right form for each key of a part of hanode.yaml.
func keysOfType(prefix string, of reflect.Type) map[string]string {
	keys := map[string]string{}
	for field := range of.Fields() {
		name := prefix + "." + field.Tag.Get("yaml")
		switch kind := field.Type.Kind(); {
		case field.Tag.Get("yaml") == "-":
		case kind == reflect.Struct:
			maps.Copy(keys, keysOfType(name, field.Type))
		case field.Type == reflect.TypeFor[time.Duration]():
			keys[name] = "97s"
		case kind == reflect.Map:
			keys[name] = "{chat: {paths: [/x]}}"
		case kind == reflect.Slice && field.Type.Elem().Kind() == reflect.Struct:
			keys[name] = "[{group: other}]"
		case kind == reflect.Slice:
			keys[name] = "[/x]"
		case kind == reflect.Bool, field.Type == reflect.TypeFor[*bool]():
			keys[name] = "true"
		default:
			keys[name] = "97"
		}
	}
	return keys
}

// A new key of hanode.yaml must work in fleet.yaml without a change in this package.
func TestSettings_EveryKeyIsSettableOrRefusedOnPurpose(t *testing.T) {
	keys := keysOfType(nodeBlock, reflect.TypeFor[config.Options]())
	maps.Copy(keys, keysOfType(gateBlock, reflect.TypeFor[config.Gate]()))
	maps.Copy(keys, keysOfType(instanceBlock, reflect.TypeFor[config.Instance]()))
	inRoutes := keysOfType(gateBlock, reflect.TypeFor[config.Route]())
	maps.Copy(keys, map[string]string{
		"gate.group":               "other",
		"gate.warm":                "false",
		"gate.protect":             "false",
		"gate.ignore_group_header": "false",
		"node.child.log":           `"/{node}"`,
	})

	const file = "hosts: a\nbackup_to: /b\n" +
		"models: {default: {preset: vllm, command: x}, other: {preset: vllm, urls: 'http://x'}}\n"
	dir := memdir.New(t)
	apply(t, dir, file)
	derived := map[string]config.Options{"a": optionsOf(t, dir, "a"), "a/default-1": optionsOf(t, dir, "a/default-1")}
	put(t, dir, "97", get(dir, "ca.pem"))
	put(t, dir, "key", "sk-1")

	for name, value := range keys {
		s := setting{keys: strings.Split(name, ".")}
		if strings.HasSuffix(name, "key_file") {
			value = "key"
		}
		for _, key := range slices.Backward(s.keys[1:]) {
			value = "{" + key + ": " + value + "}"
		}
		text := file + s.keys[0] + ": " + value

		if s.isUnder(slices.Collect(maps.Keys(ownedSettings))...) {
			expect(t, refusal(t, dir, text), "line 4: "+name, "it cannot be set here")
			continue
		}
		apply(t, dir, text)
		node := "a/default-1"
		if s.isUnder(hostNodeSettings...) {
			node = "a"
		}
		o := optionsOf(t, dir, node)
		if reflect.DeepEqual(o, derived[node]) {
			t.Errorf("%s changes nothing", name)
		}
		if _, isInRoute := inRoutes[name]; isInRoute != s.isUnder(routeSettings...) && !s.isShared() {
			t.Errorf("%s: routeSettings must have the keys that a route has", name)
		}

		// The node must find the copy of a file.
		namesCopy := strings.Contains(get(dir, node+"/"+ConfigFile), copyPrefix)
		o.FindFilesIn(filepath.Join(dir, node))
		if namesCopy != strings.Contains(fmt.Sprint(o), filepath.Join(dir, node, copyPrefix)) {
			t.Errorf("%s: the node does not look for the file in its directory", name)
		}
	}
}

func TestSettings_WarnOfWhatApplicationGatesMayNotGet(t *testing.T) {
	p := applyChecked(t, dirWithKey(t), strings.Replace(blocksFile, "  b: {", "  b: {gate: {warm: false}, ", 1))
	expect(t, fmt.Sprint(p.Warnings), "line 18: per_host.b.gate.warm: application gates copy this setting")
}
