// SPDX-License-Identifier: Apache-2.0

package config

import (
	"fmt"
	"iter"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// Table declares the settings of a command, in the order of its help and of the reference.
type Table []Section

// Section is the settings below one heading.
type Section struct {
	Title    string
	Settings []Setting
}

// Setting declares a value, or describes a block of keys.
type Setting struct {
	// Key is its path in the file, and names the field that has those yaml tags.
	Key string
	// Flag is empty if only the file can set it. A node's flag also names a variable: see EnvName.
	Flag string
	// Default is its value unless the user gives one. nil stands for the zero value.
	Default any
	// Implied says what applies while the value is zero. The code that uses the value decides that.
	Implied string
	// Help says in full sentences what it does. It refers to other settings by their flags. A word in
	// backquotes names the flag's value, and `size` makes the flag take units.
	Help string
	// Details continue Help in the sample and the reference.
	Details string
	// Example is YAML that sets a list or map of blocks, with every key of such a block.
	Example string
}

// All returns the settings of every section.
func (t Table) All() iter.Seq[Setting] {
	return func(yield func(Setting) bool) {
		for _, section := range t {
			for _, s := range section.Settings {
				if !yield(s) {
					return
				}
			}
		}
	}
}

// Description returns Help and Details as one text.
func (s Setting) Description() string {
	return strings.TrimSpace(strings.ReplaceAll(s.Help, "`", "") + " " + s.Details)
}

// DefaultText returns Default as people write it, or "" if there is none.
func (s Setting) DefaultText() string {
	if s.Default == nil {
		return ""
	}
	return valueText(s.Default)
}

// valueText returns a value as people write it: 10m, not 10m0s.
func valueText(value any) string {
	text := fmt.Sprint(value)
	if _, isDuration := value.(time.Duration); isDuration && strings.HasSuffix(text, "m0s") {
		return strings.TrimSuffix(text, "0s")
	}
	return text
}

// size is a number of bytes that prints with a unit.
type size int64

func (n size) String() string {
	number, unit := int64(n), ""
	for _, larger := range []string{"KiB", "MiB", "GiB"} {
		if number == 0 || number%1024 != 0 {
			break
		}
		number /= 1024
		unit = larger
	}
	return strconv.FormatInt(number, 10) + unit
}

// instancePrefix begins the keys of an item of instances.
const instancePrefix = "instances[]."

// isOfInstance reports whether the setting is a field of Instance.
func (s Setting) isOfInstance() bool { return strings.HasPrefix(s.Key, instancePrefix) }

// fieldIn returns the setting's field in the struct that options points to, and the field's tag.
func (s Setting) fieldIn(options any) (reflect.Value, reflect.StructTag) {
	value := reflect.ValueOf(options).Elem()
	var tag reflect.StructTag
	for key := range strings.SplitSeq(strings.TrimPrefix(s.Key, instancePrefix), ".") {
		value, tag = fieldWithKey(value, key)
	}
	return value, tag
}

func fieldWithKey(block reflect.Value, key string) (reflect.Value, reflect.StructTag) {
	for field, value := range block.Fields() {
		if field.Tag.Get("yaml") == key {
			return value, field.Tag
		}
	}
	panic(fmt.Sprintf("%v has no field with the key %s", block.Type(), key))
}

// setDefaults gives the struct that options points to its defaults. Lists and maps become empty.
// An instance is not among them: it begins as the zero value.
func (t Table) setDefaults(options any) {
	for s := range t.All() {
		if s.isOfInstance() {
			continue
		}
		field, _ := s.fieldIn(options)
		switch {
		case s.Default != nil:
			field.Set(reflect.ValueOf(s.Default).Convert(field.Type()))
		case field.Kind() == reflect.Slice:
			field.Set(reflect.MakeSlice(field.Type(), 0, 0))
		case field.Kind() == reflect.Map:
			field.Set(reflect.MakeMap(field.Type()))
		}
	}
}
