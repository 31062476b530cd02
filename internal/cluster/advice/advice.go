// SPDX-License-Identifier: Apache-2.0

// Package advice rewrites messages for the user of a fleet file, who cannot give hanode flags.
package advice

import (
	"regexp"
	"strings"
)

// MentionsFlag is a quick test of whether ForFleet could find a flag in a message.
func MentionsFlag(message string) bool { return strings.Contains(message, "--") }

// ForFleet returns a message with the keys of fleet.yaml in place of hanode's flags.
func ForFleet(message string) string {
	for _, phrase := range phrases {
		message = phrase.flags.ReplaceAllString(message, phrase.file)
	}

	return flagInText.ReplaceAllStringFunc(message, func(text string) string {
		match := flagInText.FindStringSubmatch(text)
		key := KeyOf(match[2])
		value := match[3]
		switch {
		case key == "":
			return text
		case value != "":
			return match[1] + "'" + key + ": " + value[1:] + "'" + inFile
		}
		return match[1] + key + inFile
	})
}

const inFile = " in fleet.yaml"

// flagInText matches a flag. Its groups are the character before it, its name, and a value that
// messages recommend, with its separator.
var flagInText = regexp.MustCompile(`(^|[\s('"])--([a-z][a-z0-9-]*[a-z0-9])` +
	`(=[\w.-]*\w| (?:always|never|gate|kill|sleep|cold|hot|virtual|spread|spill)\b)?`)

// KeyOf returns the key of fleet.yaml that stands for a flag of "hanode run", or "" if there is
// none. The flag has no leading dashes.
func KeyOf(flag string) string {
	if key, ok := irregularKeys[flag]; ok {
		return key
	}
	for _, section := range sections {
		if rest, ok := strings.CutPrefix(flag, section.flagPrefix); ok {
			return section.keyPrefix + strings.ReplaceAll(rest, "-", "_")
		}
	}
	return ""
}

// sections derive most keys from their flags. The first match wins.
var sections = []struct {
	flagPrefix string
	keyPrefix  string
}{
	{"instance-stall-", "instance.stall."},
	{"instance-canary-", "instance.canary."},
	{"instance-", "instance."},
	{"gate-client-", "gate.client."},
	{"gate-", "gate."},
	{"child-", "node.child."},
	{"backup-", "node.backup."},
	{"restore-", "node.restore."},
	{"snapshot-", "node.snapshot."},
	{"s3-", "node.s3."},
}

// irregularKeys are those that sections do not derive. Flags that model servers have too, such as
// --log-level, are left out, because a message may quote a server.
var irregularKeys = map[string]string{
	"allow-plaintext":       "node.allow_plaintext",
	"api-listen":            "node.api_listen",
	"backup-identity-file":  "node.restore.identity_file",
	"backup-to":             "backup_to",
	"child-spare-gpus":      "the model's spares",
	"dead-voter-timeout":    "node.dead_voter_timeout",
	"gate-advertise":        "the host's address",
	"gate-api-keys-file":    "keys",
	"gate-hold-time":        "gate.limits.hold_time",
	"gate-listen":           "the host's address",
	"gate-tls-cert":         "gate_tls.cert",
	"gate-tls-key":          "gate_tls.key",
	"instance-address":      "the model's target",
	"instance-api-key-file": "the model's api_key_file",
	"instance-kind":         "the model's preset",
	"instance-target":       "the model's target",
	"instance-version":      "the model's version",
	"log-store":             "node.log_store",
	"nice":                  "node.nice",
	"no-failover":           "instance.tags.no_failover",
	"pprof":                 "node.pprof",
	"s3-credentials-file":   "s3-credentials",
	"s3-endpoint":           "s3_endpoint",
	"zone":                  "instance.tags.zone",
}

// phrases are the pieces of advice that need more than another name.
var phrases = []struct {
	flags *regexp.Regexp
	file  string
}{
	{regexp.MustCompile(`start hanode with '--group \S+'`), "add it to models in fleet.yaml and run 'hactl apply'"},
	{
		regexp.MustCompile(`Start one with --group, or select another group with --gate-group or gate.routes`),
		"Add it to models in fleet.yaml, or correct gate.routes there",
	},
	{
		regexp.MustCompile(`restart it with the --backup-\* settings of .*`),
		"set backup_to in fleet.yaml, and run 'hactl apply'",
	},
	{regexp.MustCompile(`start every voter with --backup-to, or for a fleet `), ""},
	{regexp.MustCompile(`the --restore-\* options`), "the keys of node.restore"},
	{regexp.MustCompile(`give all nodes the same --profile`), "set profile in fleet.yaml, and run 'hactl apply'"},
	{regexp.MustCompile(`--gate-advertise or --gate-listen`), "--gate-advertise"},
	{regexp.MustCompile(`set --gate-listen to an address of this host, or set `), "correct "},
	{regexp.MustCompile(`a --group of its own`), "a model of its own in fleet.yaml"},
	{
		regexp.MustCompile(`start hanode there with another --group first`),
		"remove the model from fleet.yaml and run 'hactl apply'",
	},
	{regexp.MustCompile(`use --gate-listen with `), "use "},
	{regexp.MustCompile(`a spare needs --gate-listen, and`), "a spare"},
	{regexp.MustCompile(`--gate-protect and --gate-allow-paths`), "the model's paths, and allow_paths, in fleet.yaml"},
	{regexp.MustCompile(`restart its node without --no-failover`), "remove --no-failover"},
	{
		regexp.MustCompile(`\('hanode run --instance-version (\S+)'\) and restart the nodes one at a time`),
		"('version: $1' in fleet.yaml) and run 'hactl apply'",
	},
	{
		regexp.MustCompile(`its node with --instance-version (\S+) \(\{version\} in the COMMAND of hanode run`),
		"set 'version: $1' in fleet.yaml ({version} in the model's command",
	},
	{
		regexp.MustCompile(`(running and reachable), or (replace|remove) it$`),
		"$1, or replace the host in fleet.yaml and run 'hactl apply'",
	},
	{regexp.MustCompile(`add a server on another host$`), "add a host to the model in fleet.yaml"},
	{
		regexp.MustCompile(`(after which new connections fail): replace the file .*`),
		"$1: run 'hactl apply', which renews the certificates that it has issued",
	},
	{
		regexp.MustCompile(`issue a new one with the role gate, and replace its files`),
		"run 'hactl apply', and copy app-gate to its host again",
	},
}
