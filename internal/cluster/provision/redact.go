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
	for _, h := range diff(from, to) {
		show("- ", from[h.start:h.end])
		show("+ ", h.lines)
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
	case gateKeysFile:
		client, rest, found := strings.Cut(line, ":")
		if found && oneWordName.MatchString(client) {
			return client + ":" + hidden + keyOptions.FindString(strings.TrimSpace(rest)), true
		}
	case envFile:
		variable, _, found := strings.Cut(line, "=")
		if found && oneWordName.MatchString(variable) {
			return variable + "=" + hidden, true
		}
	}
	return hidden, false
}

// secretInCommand matches a secret in a command that is written as a YAML list. It has three
// groups.
var secretInCommand = regexp.MustCompile(`(?i)` +
	// A flag or a variable whose name suggests a secret, with the separator after it.
	`((?:(?:\b|_|api)(?:key|token|secret|password)|-hft)"?(?:=|,? +))` +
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
		// After NAME=VALUE, the following items are other arguments. After a flag, they may be
		// further secrets.
		if strings.HasSuffix(name, "=") {
			return name + hidden + following
		}
		return name + hidden
	})
}
