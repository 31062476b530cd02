// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

const blockAdvice = `write "command: |", and the command on indented lines below it`

// typographicCharacters get into a command that is copied from a web page or a document.
const typographicCharacters = "\u00a0\u200b“”‘’–—"

var (
	// shellWord matches the first word of a command line.
	shellWord = regexp.MustCompile(`^(?:'[^']*'|"(?:[^"\\]|\\.)*"|\\\S|[^\s'"\\])+`)
	// quotedPart matches a part of a word that is in quotes or follows a backslash.
	quotedPart = regexp.MustCompile(`'[^']*'|"(?:[^"\\]|\\.)*"|\\\S`)
	// quoteEscape matches an escape inside double quotes.
	quoteEscape = regexp.MustCompile(`\\(["\\$])`)
	// wordGap matches the space before a word. That includes a line continuation, whose line break
	// YAML may have turned into a space.
	wordGap = regexp.MustCompile(`^(?:\s|\\(?:\s|$))*`)
	// shellSyntax matches what only a shell could interpret.
	shellSyntax = regexp.MustCompile("[$`|&;<>]|^~")
	// shellComment matches a comment. That includes the form in backquotes, which a shell allows
	// inside a continued line.
	shellComment = regexp.MustCompile("^(?:#.*|`#[^`]*`)")
)

// splitWords splits a command line as a shell does, and refuses what only a shell could run.
// hasLines is set if YAML has kept the line breaks. Otherwise a comment is an error, because
// nothing shows where it ends.
func splitWords(line string, hasLines bool) (words []string, err error) {
	for {
		line = strings.TrimPrefix(line, wordGap.FindString(line))
		if line == "" {
			return words, nil
		}

		if comment := shellComment.FindString(line); comment != "" {
			if !hasLines {
				return nil, errors.New("it has a comment, whose end is lost when YAML joins lines: " + blockAdvice)
			}
			line = line[len(comment):]
			continue
		}
		// Skip a prompt that was copied with the command.
		if rest, isPrompt := strings.CutPrefix(line, "$ "); isPrompt && words == nil {
			line = rest
			continue
		}

		word := shellWord.FindString(line)
		if word == "" {
			return nil, errors.New("a quote is not closed")
		}
		if err := checkWord(word); err != nil {
			return nil, err
		}
		words = append(words, quotedPart.ReplaceAllStringFunc(word, unquote))
		line = line[len(word):]
	}
}

// checkWord refuses a word that would not mean what the operator expects. It still has its quotes.
func checkWord(word string) error {
	if i := strings.IndexAny(word, typographicCharacters); i >= 0 {
		return fmt.Errorf("it has the typographic character %+q: replace it, or write the command as a list",
			[]rune(word[i:])[0])
	}
	unprotected := quotedPart.ReplaceAllStringFunc(word, maskQuoted)
	if found := shellSyntax.FindString(unprotected); found != "" {
		return fmt.Errorf(
			"no shell runs the command, so %s has no effect: write the full value, or put it in single quotes",
			strconv.Quote(found))
	}
	return nil
}

// maskQuoted replaces a match of quotedPart with a harmless character. It returns $ instead if a
// shell would expand a variable there, as it does inside double quotes.
func maskQuoted(part string) string {
	withoutEscapes := quoteEscape.ReplaceAllString(part, "")
	if part[0] == '"' && strings.Contains(withoutEscapes, "$") {
		return "$"
	}
	return "_"
}

// unquote returns the text that a match of quotedPart stands for.
func unquote(part string) string {
	switch part[0] {
	case '\\':
		return part[1:]
	case '"':
		part = quoteEscape.ReplaceAllString(part, "$1")
	}
	return part[1 : len(part)-1]
}

var (
	// plainCommand matches the first line of a command that is not quoted, a list or a block. Its
	// group is the indentation.
	plainCommand = regexp.MustCompile(`^( *)command:(?: *$| +[^|>'"\[&*\s])`)
	// yamlSyntax matches what YAML takes for the end of such a command.
	yamlSyntax = regexp.MustCompile(`:\s|\s#.*\n\s*[^\s#]`)
)

// explainCommandSyntax returns an error if a command is why a file is not valid YAML, or nil.
func explainCommandSyntax(text string) error {
	all := splitLines(text)
	for i, line := range all {
		match := plainCommand.FindStringSubmatch(line)
		if match == nil {
			continue
		}

		// The command continues on the lines that are indented further.
		indent := match[1]
		command := strings.TrimPrefix(line, indent+"command:")
		for _, next := range all[i+1:] {
			if !strings.HasPrefix(next, indent+" ") {
				break
			}
			command += "\n" + next
		}

		isList := strings.HasPrefix(strings.TrimSpace(command), "- ")
		if !isList && yamlSyntax.MatchString(command) {
			return fmt.Errorf(`line %d: in a command without quotes, YAML takes ": " and " #" for its own syntax: %s`,
				i+1, blockAdvice)
		}
	}
	return nil
}
