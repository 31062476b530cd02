// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// EnvFile is the unit's EnvironmentFile, next to the configuration file.
const EnvFile = "node.env"

var (
	// envValue matches a value as systemd reads it: quoted parts, then unquoted text up to the end
	// of the line.
	envValue = regexp.MustCompile(
		`^((?:[ \t]*(?:'[^']*'?|"(?:[^"\\]|\\(?s:.))*"?))*)[ \t]*((?:[^\\\r\n]|\\(?s:.))*)`,
	)
	envQuoted       = regexp.MustCompile(`'([^']*)('?)|"((?:[^"\\]|\\(?s:.))*)("?)`)
	envQuotedEscape = regexp.MustCompile("\\\\(?:\n|([\"\\\\`$]))")
	envEscape       = regexp.MustCompile(`\\(?:[\r\n]|(.))`)
	envVariable     = regexp.MustCompile(`^[A-Za-z_]\w*$`)
	envComment      = regexp.MustCompile(`(?:^|\s)#`)
	envExpansion    = regexp.MustCompile(`\$(?:\{\w+\}|PATH\b|HOME\b|LD_LIBRARY_PATH\b)|^~/`)
)

// parseEnvFile reads an EnvironmentFile as systemd does. It warns wherever that differs from what
// a shell would do. The warnings quote no value, because values may be secret.
func parseEnvFile(text string) (variables map[string]string, warnings []string) {
	variables = map[string]string{}
	rest := text
	for {
		if rest = strings.TrimLeft(rest, " \t\r\n"); rest == "" {
			return variables, warnings
		}
		warn := func(line int, format string, args ...any) {
			warnings = append(warnings, fmt.Sprintf("line %d: ", line)+fmt.Sprintf(format, args...))
		}
		number := 1 + strings.Count(text[:len(text)-len(rest)], "\n")
		line := rest[:strings.IndexAny(rest+"\n", "\r\n")]
		name, _, assigns := strings.Cut(line, "=")
		if comment := line[0] == '#' || line[0] == ';'; comment || !assigns {
			if !comment && !strings.HasPrefix(line, "\ufeff#") {
				warn(number, "systemd ignores it: write NAME=VALUE, or start a comment with #")
			}
			rest = rest[len(line):]
			continue
		}
		m := envValue.FindStringSubmatch(rest[len(name)+1:])
		rest = rest[len(name)+1+len(m[0]):]
		name = strings.TrimRight(name, " \t")
		value, closed := "", true
		for _, q := range envQuoted.FindAllStringSubmatch(m[1], -1) {
			value = value + q[1] + envQuotedEscape.ReplaceAllString(q[3], "$1")
			closed = q[2]+q[4] != ""
		}
		value += envEscape.ReplaceAllString(strings.TrimRight(m[2], " \t"), "$1")
		switch {
		case strings.HasPrefix(name, "\ufeff"):
			warn(number, "systemd ignores it: save the file without a byte order mark")
		case !envVariable.MatchString(name):
			warn(number, "systemd ignores it: write NAME=VALUE, without 'export' or other text before the name")
		case !closed:
			warn(number, "the quote in %s is not closed, so the rest of the file becomes part of the value", name)
		case envComment.MatchString(m[2]):
			warn(
				number,
				"the comment after %s becomes part of its value: put the comment on its own line, or quote the value",
				name,
			)
		case !strings.HasPrefix(strings.TrimSpace(m[1]), "'") && envExpansion.MatchString(value):
			warn(number, "systemd does not expand $NAME or ~ in %s: write the full value", name)
		case strings.ContainsAny(value, "\u00a0\u200b“”‘’"):
			warn(number, "the value of %s has a typographic quote or an invisible character", name)
		}
		if envVariable.MatchString(name) {
			variables[name] = value
		}
	}
}

// ReadEnvFile returns the variables of a file that may be missing, and prints its warnings.
func ReadEnvFile(path string, stderr io.Writer) (map[string]string, error) {
	data, err := os.ReadFile(path)
	switch {
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return nil, err
	case len(data) > maxConfigBytes:
		return nil, fmt.Errorf("%s is larger than %d bytes", path, maxConfigBytes)
	case !utf8.Valid(data) || strings.Contains(string(data), "\x00"):
		return nil, fmt.Errorf("%s is not UTF-8 text, so systemd would ignore it: save it as UTF-8", path)
	}
	variables, warnings := parseEnvFile(string(data))
	for _, warning := range warnings {
		fmt.Fprintf(stderr, "hanode: warning: %s, %s\n", path, warning)
	}
	return variables, nil
}

// ApplyEnvFile gives a node the variables that its unit would. A file that it cannot use does not
// keep it from starting.
func ApplyEnvFile(path string, stderr io.Writer) (restore func()) {
	inUnit := os.Getenv("INVOCATION_ID") != "" && strings.HasPrefix(path, Dir+"/")
	if inUnit { // systemd has read it as root, and 'hanode install' has printed its warnings
		stderr = io.Discard
	}
	variables, err := ReadEnvFile(path, stderr)
	if err != nil {
		fmt.Fprintln(stderr, "hanode: warning: the node runs without", EnvFile+":", err)
	}
	maps.DeleteFunc(variables, func(name, value string) bool {
		now, set := os.LookupEnv(name)
		return set && (inUnit || now == value) // a drop-in may override the file
	})
	if len(variables) > 0 {
		fmt.Fprintf(stderr, "hanode: %s sets %s\n", path, strings.Join(slices.Sorted(maps.Keys(variables)), ", "))
	}
	return SetEnv(variables)
}

// SetEnv sets variables in this process until restore is called.
func SetEnv(variables map[string]string) (restore func()) {
	before := os.Environ()
	for name, value := range variables {
		_ = os.Setenv(name, value) // parseEnvFile returns only valid names
	}
	return func() {
		for name := range variables {
			_ = os.Unsetenv(name)
		}
		for _, variable := range before {
			name, value, _ := strings.Cut(variable, "=")
			_ = os.Setenv(name, value)
		}
	}
}
