// SPDX-License-Identifier: Apache-2.0

// Package advice rewrites messages for the user of a fleet file, who cannot give hanode flags. It
// changes only what people read. A problem of status that needs more than another name brings its own
// advice for a fleet.
package advice

import (
	"regexp"
	"slices"
	"strings"
)

// MentionsFlag is a quick test of whether ForFleet could find a flag in a message.
func MentionsFlag(message string) bool { return strings.Contains(message, "--") }

// ForFleet returns a message with the keys of fleet.yaml in place of hanode's flags.
func ForFleet(message string) string {
	return flagInText.ReplaceAllStringFunc(phrases.Replace(message), func(text string) string {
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
// none. The flag has no leading dashes. The table of settings imports this package, so a test holds
// the two together.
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

var phrases = strings.NewReplacer(slices.Concat(phrasePairs...)...)

// phrasePairs are the parts of errors and warnings that need more than another name, each with its
// wording for a fleet. A test checks that a message has each.
var phrasePairs = [][]string{
	{
		"Start one with --group, or select another group with --gate-group or gate.routes",
		"Add it to models in fleet.yaml, or correct gate.routes there",
	},
	{"start every voter with --backup-to, or for a fleet ", ""},
	{"the --restore-* options", "the keys of node.restore"},
	{"a --group of its own", "a model of its own in fleet.yaml"},
	{"start hanode there with another --group first", "remove the model from fleet.yaml and run 'hactl apply'"},
	{"use --gate-listen with ", "use "},
	{"a spare needs --gate-listen, and", "a spare"},
	{"restart its node without --no-failover", "remove instance.tags.no_failover in fleet.yaml"},
	{"('hanode run --instance-version ", "('version: "},
	{"') and restart the nodes one at a time", "' in fleet.yaml) and run 'hactl apply'"},
	{"its node with --instance-version ", "set 'version: "},
	{" ({version} in the COMMAND of hanode run", "' in fleet.yaml ({version} in the model's command"},
	{
		"replace the file (it is reloaded without a restart)",
		"run 'hactl apply', which renews the certificates that it has issued",
	},
}
