// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

var (
	// shellWord matches one word of a command line, and wordPart its quoted and escaped parts.
	shellWord   = regexp.MustCompile(`^(?:'[^']*'|"(?:[^"\\]|\\.)*"|\\\S|[^\s'"\\])+`)
	wordPart    = regexp.MustCompile(`'[^']*'|"(?:[^"\\]|\\.)*"|\\\S`)
	quoteEscape = regexp.MustCompile(`\\(["\\$])`)
	// wordGap includes a line continuation, whose line break YAML may have turned into a space.
	wordGap     = regexp.MustCompile(`^(?:\s|\\(?:\s|$))*`)
	shellSyntax = regexp.MustCompile("[$`|&;<>]|^~")
	// shellComment also matches the form in backquotes, which a shell allows inside a continued
	// line.
	shellComment = regexp.MustCompile("^(?:#.*|`#[^`]*`)")
	// setupStep matches the commands that manuals put before a server's own.
	setupStep = regexp.MustCompile(`^(?:source|\.|export|cd|set|unset|ulimit|mkdir|\w+ activate|module load|` +
		`(?:uv )?pip3? install|\w+ pull|(?:hf|huggingface-cli) download) `)
)

// splitWords splits a command line as a shell does, and refuses what only a shell could run.
// Without hasLines, YAML has joined the lines, so nothing shows where a comment ends.
func splitWords(line string, hasLines bool) (words []string, err error) {
	for {
		line = line[len(wordGap.FindString(line)):]
		if line == "" {
			return words, nil
		}
		comment := shellComment.FindString(line)
		if comment != "" && hasLines {
			line = line[len(comment):]
			continue
		}
		if comment != "" {
			return nil, errors.New("it has a comment, whose end is lost when YAML joins lines: " + blockAdvice)
		}
		if rest, isPrompt := strings.CutPrefix(line, "$ "); isPrompt && words == nil {
			line = rest
			continue
		}
		word := shellWord.FindString(line)
		if word == "" {
			return nil, errors.New("a quote is not closed")
		}
		if i := strings.IndexAny(word, "\u00a0\u200b“”‘’–—"); i >= 0 {
			return nil, fmt.Errorf("it has the typographic character %+q: replace it, or write the command as a list",
				[]rune(word[i:])[0])
		}
		bare := wordPart.ReplaceAllStringFunc(word, func(part string) string {
			return map[bool]string{
				true:  "$",
				false: "_",
			}[part[0] == '"' && strings.Contains(quoteEscape.ReplaceAllString(part, ""), "$")]
		})
		if found := shellSyntax.FindString(bare); found != "" {
			return nil, fmt.Errorf(
				"no shell runs the command, so %s has no effect: write the full value, or put it in single quotes",
				strconv.Quote(found),
			)
		}
		words = append(words, wordPart.ReplaceAllStringFunc(word, unquote))
		line = line[len(word):]
	}
}

const blockAdvice = `write "command: |", and the command on indented lines below it`

// plainCommand matches a command that is neither quoted, nor a list, nor a block. yamlSyntax
// matches what ends it early.
var (
	plainCommand = regexp.MustCompile(`^( *)command:(?: *$| +[^|>'"\[&*\s])`)
	yamlSyntax   = regexp.MustCompile(`:\s|\s#.*\n\s*[^\s#]`)
)

// explainCommandSyntax returns nil unless a command is why a file is not valid YAML.
func explainCommandSyntax(text string) error {
	all := lines(text)
	for i, line := range all {
		m := plainCommand.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		command := line[len(m[1]+"command:"):]
		for j := i + 1; j < len(all) && strings.HasPrefix(all[j], m[1]+" "); j++ {
			command += "\n" + all[j]
		}
		if first := strings.TrimSpace(command); yamlSyntax.MatchString(command) && !strings.HasPrefix(first, "- ") {
			return fmt.Errorf(`line %d: in a command without quotes, YAML takes ": " and " #" for its own syntax: %s`,
				i+1, blockAdvice)
		}
	}
	return nil
}

func unquote(part string) string {
	switch part[0] {
	case '\\':
		return part[1:]
	case '"':
		part = quoteEscape.ReplaceAllString(part, "$1")
	}
	return part[1 : len(part)-1]
}
