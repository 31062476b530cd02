// SPDX-License-Identifier: Apache-2.0

package config

import (
	"fmt"
	"strconv"
	"time"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/base/input"
)

// bind defines the setting's flag, if it has one, over its field in options.
func (s Setting) bind(fs *pflag.FlagSet, options any) {
	if s.Flag == "" {
		return
	}
	usage := s.Help
	if s.Implied != "" {
		usage += " (default: " + s.Implied + ")"
	}

	value, tag := s.fieldIn(options)
	switch p := value.Addr().Interface().(type) {
	case *string:
		fs.StringVar(p, s.Flag, *p, usage)
	case *bool:
		fs.BoolVar(p, s.Flag, *p, usage)
	case **bool:
		flag := fs.VarPF(optionalBool{p}, s.Flag, "", usage)
		flag.NoOptDefVal = "true"
	case *int:
		fs.IntVar(p, s.Flag, *p, usage)
	case *int32:
		fs.Int32Var(p, s.Flag, *p, usage)
	case *int64:
		fs.Int64Var(p, s.Flag, *p, usage)
	case *uint64:
		fs.Uint64Var(p, s.Flag, *p, usage)
	case *float64:
		fs.Float64Var(p, s.Flag, *p, usage)
	case *time.Duration:
		fs.DurationVar(p, s.Flag, *p, usage)
	case *[]string:
		if tag.Get("input") == "command" {
			fs.Var(input.CommandValue(p), s.Flag, usage)
		} else {
			fs.Var(input.ListValue(p), s.Flag, usage)
		}
	default:
		panic(fmt.Sprintf("--%s cannot set a %T", s.Flag, p))
	}

	if s.Default != nil {
		fs.Lookup(s.Flag).DefValue = s.DefaultText()
	}
}

// optionalBool is a boolean flag whose value is nil unless it is given.
type optionalBool struct{ value **bool }

func (optionalBool) Type() string { return "bool" }

func (b optionalBool) String() string { return strconv.FormatBool(isOn(*b.value)) }

func (b optionalBool) Set(text string) error {
	on, err := strconv.ParseBool(text)
	*b.value = &on
	return err
}
