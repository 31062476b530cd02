// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"path"
	"regexp"
	"slices"
	"strings"
)

// hidden stands for a secret in what the operator is shown.
const hidden = "(hidden)"

// onlyLayout describes a file that is written again with the same meaning.
const onlyLayout = "the same settings, in another layout"

// describeChange returns the lines of a file that differ, with - and +, and without secrets.
func describeChange(name string, from, to []string) (description []string) {
	show := func(sign string, lines []string) {
		for _, line := range lines {
			text, showable := redactLine(name, line)
			// Of the lines that cannot be shown, keep only one placeholder for each sign.
			if showable || !slices.Contains(description, sign+hidden) {
				description = append(description, sign+text)
			}
		}
	}
	hunks := diff(from, to)
	if path.Ext(name) == ".yaml" && len(hunks) > 0 {
		if sameDocument(from, to) {
			return []string{onlyLayout}
		}
		// In a text of several lines, quotes and blank lines do count.
		if meaningful := diffYAML(from, to); len(meaningful) > 0 {
			hunks = meaningful
		}
	}
	for _, h := range hunks {
		show("- ", h.removed)
		show("+ ", h.added)
	}
	return description
}

// redactLine returns a line of a file without its secrets. If it cannot tell which part is secret,
// it hides the whole line, and showable is false.
func redactLine(name, line string) (text string, showable bool) {
	if path.Ext(name) == ".yaml" || name == KeepalivedFile {
		return hideSecrets(line), true
	}
	switch path.Base(name) {
	case GateKeysFile:
		client, rest, found := strings.Cut(line, ":")
		if found && oneWordName.MatchString(client) {
			return client + ":" + hidden + keyOptions.FindString(strings.TrimSpace(rest)), true
		}
	case envFile:
		variable, value, found := strings.Cut(line, "=")
		if variableName.MatchString(variable) && !secretName.MatchString(variable) && plainSetting.MatchString(value) {
			return line, true
		}
		if found && oneWordName.MatchString(variable) {
			return variable + "=" + hidden, true
		}
	}
	return hidden, false
}

var (
	// secretName matches the name of a variable that may have a secret, whatever its value is like.
	secretName = regexp.MustCompile(`(?i)key|token(?:$|_)|secret|pass|pwd|credential|auth|(?:^|_)pin$`)
	// plainSetting matches a value that is no secret: small numbers, a switch, a log level or a
	// path. Any other may have come from a reference, which an installed file does not show.
	plainSetting = regexp.MustCompile(`^(?:\d{1,6}(?:[.,]\d{1,3})*[smh]?|(?:/[a-z][a-z\d._-]*){2}[\w./:-]*|` +
		`(?i:true|false|yes|no|on|off|auto|debug|info|warn|warning|error))$`)
	// vocabularyFlag matches the flags whose token is one of the model's.
	vocabularyFlag = regexp.MustCompile(`^-.*\b(?:bos|eos|pad|stop|per)[-_]token\b`)
)

// secretInCommand matches a secret in a command that is written as a YAML list. It has three
// groups.
var secretInCommand = regexp.MustCompile(`(?i)` +
	// A flag or a variable whose name suggests a secret, with the separator after it.
	// Only a flag has its value in the next word: "docker run -e HF_TOKEN" is followed by others.
	`((?:\b|_|api)(?:key|token|secret|password)"?=|` +
	`\B-(?:(?:[\w.-]*(?:[-_.]|api))?(?:key|token|secret|password)|hft)"?(?:=|,? +)|` +
	// A header, such as "Authorization: Token TEXT".
	`\b(?:bearer|token) +)` +
	// Its value.
	`("(?:[^"\\]|\\.)*"|[^\s,\]]+)` +
	// The items that follow, up to the next flag.
	`((?:, [^-"\s][^\s,\]]*|, "[^-](?:[^"\\]|\\.)*")*)`)

// urlCredentials matches the user and the password of a URL.
var urlCredentials = regexp.MustCompile(`://[^/\s"]+@`)

// hideSecrets hides the credentials of URLs in a line of a ConfigFile, and keys and tokens in the
// server's command.
func hideSecrets(line string) string {
	line = urlCredentials.ReplaceAllString(line, "://"+hidden+"@")
	if !strings.HasPrefix(strings.TrimSpace(line), "command:") {
		return line
	}
	return secretInCommand.ReplaceAllStringFunc(line, func(text string) string {
		match := secretInCommand.FindStringSubmatch(text)
		name := match[1]
		following := match[3]
		if vocabularyFlag.MatchString(name) && !strings.Contains(following, "=") {
			return text
		}
		// After NAME=VALUE, the following items are other arguments. After a flag, they may be
		// further secrets.
		if strings.HasSuffix(name, "=") {
			return name + hidden + following
		}
		return name + hidden
	})
}
