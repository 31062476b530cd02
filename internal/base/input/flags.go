// SPDX-License-Identifier: Apache-2.0

package input

import (
	"encoding/json"
	"errors"
	"strconv"
	"strings"

	"github.com/spf13/pflag"
)

// Flags makes the duration, boolean and integer flags of fs accept the forms of this package, and
// gives them errors that say what is expected. An integer flag takes units if its usage text names
// its value `size`.
func Flags(fs *pflag.FlagSet) {
	fs.VisitAll(func(f *pflag.Flag) {
		if _, done := f.Value.(converted); done {
			return
		}
		placeholder, _ := pflag.UnquoteUsage(f)
		switch kind := f.Value.Type(); kind {
		case "duration":
			f.Value = converted{f.Value, convertDuration}
			if f.DefValue == "0s" {
				f.DefValue = "0" // pflag hides "0s" in the help only for its own type
			}
		case "bool":
			f.Value = converted{f.Value, convertBool}
		case "int", "int32", "int64", "uint", "uint32", "uint64":
			if placeholder == "size" {
				f.Value = converted{f.Value, convertSize}
			} else {
				f.Value = converted{f.Value, convertInteger}
			}
		}
	})
}

// converted is a flag value that rewrites its text to the form that the wrapped value parses.
type converted struct {
	pflag.Value
	convert func(string) (string, error)
}

func (c converted) Set(text string) error {
	text, err := c.convert(text)
	if err != nil {
		return err
	}
	if c.Value.Set(text) != nil {
		return errRange // the syntax has been checked
	}
	return nil
}

func convertDuration(text string) (string, error) {
	d, err := Duration(text)
	return d.String(), err
}

func convertBool(text string) (string, error) {
	b, err := parseBool(text)
	return strconv.FormatBool(b), err
}

func convertInteger(text string) (string, error) {
	text = strings.TrimSpace(text)
	if _, err := strconv.ParseInt(text, 0, 64); errors.Is(err, strconv.ErrSyntax) {
		return "", errInteger
	}
	return text, nil
}

func convertSize(text string) (string, error) {
	if plain, err := convertInteger(text); err == nil {
		return plain, nil
	}
	n, err := Size(text)
	return strconv.FormatInt(n, 10), err
}

// ListValue is a flag value that List parses. Each use replaces the list.
func ListValue(list *[]string) pflag.Value {
	return words{list, func(text string) ([]string, error) { return List(text), nil }}
}

// CommandValue is a flag value that Command parses. Each use replaces the command.
func CommandValue(argv *[]string) pflag.Value { return words{argv, Command} }

type words struct {
	list  *[]string
	parse func(string) ([]string, error)
}

func (w words) Type() string { return "list" }

// String returns text from which Set restores the same list.
func (w words) String() string {
	if len(*w.list) == 0 {
		return ""
	}
	text, _ := json.Marshal(*w.list) // strings always encode
	return string(text)
}

func (w words) Set(text string) (err error) {
	*w.list, err = w.parse(text)
	return err
}
