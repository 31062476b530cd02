// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/base/input"
)

// valueKeys returns the keys below a struct type that hold a value, not a block.
func valueKeys(block reflect.Type, prefix string) (keys []string) {
	for field := range block.Fields() {
		switch name := field.Tag.Get("yaml"); {
		case name == "-":
		case field.Type.Kind() == reflect.Struct:
			keys = append(keys, valueKeys(field.Type, prefix+name+".")...)
		default:
			keys = append(keys, prefix+name)
		}
	}
	return keys
}

// checkRows checks that each key has one row, and that each row has what its readers need.
func checkRows(t *testing.T, table Table, keys []string) {
	t.Helper()
	rows := map[string]int{}
	for s := range table.All() {
		rows[s.Key]++
		isBlock := slices.ContainsFunc(keys, func(key string) bool { return strings.HasPrefix(key, s.Key+".") })
		if !isBlock && !slices.Contains(keys, s.Key) {
			t.Errorf("%s has no field", s.Key)
		}
		if !strings.HasSuffix(s.Help, ".") {
			t.Errorf("%s needs a sentence of help", s.Key)
		}
		if s.Default != nil && (s.Implied != "" || s.isOfInstance()) {
			t.Errorf("%s has a default, so it can have no implied value and cannot be an instance's", s.Key)
		}
		if flag := flagInHelp.FindString(table.withKeys(s.Help + " " + s.Implied)); flag != "" {
			t.Errorf("%s refers to %s, which is no setting", s.Key, flag)
		}
	}
	for _, key := range keys {
		if rows[key] != 1 {
			t.Errorf("%s has %d rows", key, rows[key])
		}
	}
}

func TestTables_HaveOneRowForEachField(t *testing.T) {
	instance := valueKeys(reflect.TypeFor[Instance](), instancePrefix)
	checkRows(t, NodeSettings, append(valueKeys(reflect.TypeFor[Options](), ""), instance...))
	checkRows(t, AppGateSettings, valueKeys(reflect.TypeFor[AppGate](), ""))
}

// nested returns YAML that gives a value to the key with a path.
func nested(path, value string) string {
	key, rest, isBlock := strings.Cut(path, ".")
	if isBlock {
		value = nested(rest, value)
	}
	if list, isItem := strings.CutSuffix(key, "[]"); isItem {
		return "{" + list + ": [" + value + "]}"
	}
	return "{" + key + ": " + value + "}"
}

// A flag and its key accept the same values, and set the same field.
func TestNodeSettings_FlagIsLikeKey(t *testing.T) {
	var byFlag Options
	var in Instance
	flags := pflag.NewFlagSet("run", pflag.ContinueOnError)
	BindFlags(flags, &byFlag, &in)
	for s := range NodeSettings.All() {
		if s.Flag == "" {
			continue
		}
		values := []string{"97", "97s", "97KiB", "true"}
		if flags.Lookup(s.Flag).Value.Type() == "list" {
			values = []string{`["a", "b"]`}
		}
		accepted := false
		for _, value := range values {
			var byKey Options
			keyErr := input.DecodeYAML([]byte(nested(s.Key, value)), &byKey)

			byFlag = Options{}
			in = Instance{}
			flagErr := flags.Set(s.Flag, value)
			if s.isOfInstance() {
				byFlag.Instances = []Instance{in}
			}

			accepted = accepted || flagErr == nil
			if (keyErr == nil) != (flagErr == nil) || keyErr == nil && !reflect.DeepEqual(byKey, byFlag) {
				t.Errorf("%s and --%s differ on %s: %v, %v", s.Key, s.Flag, value, keyErr, flagErr)
			}
		}
		if !accepted {
			t.Errorf("--%s accepts none of the values", s.Flag)
		}
	}
}

func TestNodeSettings_ExamplesHaveEveryKey(t *testing.T) {
	for s := range NodeSettings.All() {
		if s.isOfInstance() || s.Key == "instances" {
			continue
		}
		o := Default()
		field, _ := s.fieldIn(&o)
		isCollection := field.Kind() == reflect.Slice || field.Kind() == reflect.Map
		if !isCollection || field.Type().Elem().Kind() != reflect.Struct {
			continue
		}

		block, _, _ := strings.Cut(s.Key, ".")
		err := input.DecodeYAML([]byte(block+":"+prefixLines("  ", s.Example)), &o)
		if err != nil || field.Len() == 0 {
			t.Errorf("the example of %s sets nothing: %v", s.Key, err)
		}
		for _, key := range valueKeys(field.Type().Elem(), "") {
			if name := key[strings.LastIndex(key, ".")+1:]; !strings.Contains(s.Example, name+": ") {
				t.Errorf("the example of %s lacks %s", s.Key, key)
			}
		}
	}
}

func TestSample_IsTheDefaults(t *testing.T) {
	var o Options
	if err := input.DecodeYAML([]byte(Sample()), &o); err != nil {
		t.Fatal(err)
	}
	if want := Default(); !reflect.DeepEqual(o, want) {
		t.Errorf("the sample says %+v, the defaults are %+v", o, want)
	}

	// The instance in its comments is valid YAML too.
	_, comment, _ := strings.Cut(Sample(), "\n# instances:")
	comment, _, _ = strings.Cut(comment, "\ninstances: []")
	example := "instances:" + strings.ReplaceAll(comment, "\n# ", "\n")
	if err := input.DecodeYAML([]byte(example), &o); err != nil || len(o.Instances) != 1 {
		t.Errorf("%v: %+v\n%s", err, o.Instances, example)
	}
}

func TestValueText(t *testing.T) {
	for value, want := range map[any]string{
		10 * time.Minute:  "10m",
		150 * time.Second: "2m30s",
		size(64 << 20):    "64MiB",
		size(1536):        "1536",
		size(0):           "0",
	} {
		if got := valueText(value); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
