// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

// secret is a text in FleetFile, or a reference that says where to find it. At most one of its
// exported fields is set. Errors never quote the text.
type secret struct {
	// Value is the text itself.
	Value string `yaml:"value,omitempty"`
	// Env is the name of a variable on the machine where hactl runs.
	Env string `yaml:"env,omitempty"`
	// File is the path of a file on that machine.
	File string `yaml:"file,omitempty"`
	// bare is set if Value was written as TEXT, and not as {value: TEXT}.
	bare bool
}

// DecodeForm implements input.SeveralForms. A secret is a text, or a mapping with one key.
func (s *secret) DecodeForm(node *yaml.Node, decode func(*yaml.Node, any)) error {
	s.bare = node.Kind == yaml.ScalarNode
	if s.bare {
		decode(node, &s.Value)
		return nil
	}
	if !hasOneValue(node) {
		return errors.New("write a text, {env: NAME} or {file: PATH}, and quote a text that starts with [ or {")
	}

	var written struct {
		Value string `yaml:"value"`
		Env   string `yaml:"env"`
		File  string `yaml:"file"`
	}
	decode(node, &written)
	s.Value = written.Value
	s.Env = written.Env
	s.File = written.File
	return nil
}

// hasOneValue reports whether a node is a mapping with one key, whose value is a text that is not
// empty, or an alias.
func hasOneValue(node *yaml.Node) bool {
	if node.Kind != yaml.MappingNode || len(node.Content) != 2 {
		return false
	}
	value := node.Content[1]
	return value.Value != "" || value.Alias != nil
}

// MarshalYAML implements yaml.Marshaler.
func (s secret) MarshalYAML() (any, error) {
	type plain secret
	if s.bare {
		return s.Value, nil
	}
	return plain(s), nil
}

// read returns the text. A relative path starts at dir.
func (s secret) read(dir string) (string, error) {
	switch {
	case s.Env != "":
		return readSecretVariable(s.Env)
	case s.File != "":
		return readSecretFile(dir, s.File)
	}
	return s.Value, nil
}

func readSecretVariable(name string) (string, error) {
	if !variableName.MatchString(name) {
		return "", errors.New("write only the variable's name after env, without $")
	}
	text := os.Getenv(name)
	if text == "" {
		return "", fmt.Errorf("the variable %s is %w", name, errNotSet)
	}
	return text, nil
}

var errNotSet = errors.New("empty or not set where hactl runs")

// readSecretFile returns a file's text, without the white space around it.
func readSecretFile(dir, name string) (string, error) {
	file, err := os.Open(userPath(dir, name))
	if err != nil {
		return "", err
	}
	defer func() { _ = file.Close() }()

	data, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if len(data) > maxFileBytes {
		return "", fmt.Errorf("%s is larger than %d bytes", file.Name(), maxFileBytes)
	}
	if err != nil {
		return "", err
	}
	text := strings.TrimSpace(string(input.Text(data)))
	if text == "" || strings.Contains(text, "\x00") {
		return "", fmt.Errorf("%s is empty, or is not text", name)
	}
	return text, nil
}

// userPath returns the path of a file that FleetFile names. A relative path starts at dir, and ~/
// at the operator's home directory.
func userPath(dir, name string) string {
	if rest, ok := strings.CutPrefix(name, "~/"); ok {
		if home, err := os.UserHomeDir(); err == nil {
			return filepath.Join(home, rest)
		}
	}
	if filepath.IsAbs(name) {
		return name
	}
	return filepath.Join(dir, name)
}

// variables is a server's environment. A reference is not resolved until the server's envFile is
// generated, so that no message and no edit of FleetFile can reveal its text. Until then its value
// is one of the prefixes below, and the name that it refers to.
type variables map[string]string

// These prefixes mark a reference. They cannot begin a real value, which has no NUL.
const (
	envReference  = "\x00env:"
	fileReference = "\x00file:"
)

// secretOf decodes a value of variables.
func secretOf(value string) secret {
	if name, ok := strings.CutPrefix(value, envReference); ok {
		return secret{Env: name}
	}
	if name, ok := strings.CutPrefix(value, fileReference); ok {
		return secret{File: name}
	}
	return secret{Value: value, bare: true}
}

// variableValue encodes a secret as a value of variables.
func (s secret) variableValue() string {
	switch {
	case s.Env != "":
		return envReference + s.Env
	case s.File != "":
		return fileReference + s.File
	}
	return s.Value
}

// DecodeForm implements input.SeveralForms. Each value is a secret.
func (v *variables) DecodeForm(node *yaml.Node, decode func(*yaml.Node, any)) error {
	var written map[string]secret
	decode(node, &written)
	*v = variables{}
	for name, value := range written {
		(*v)[name] = value.variableValue()
	}
	return nil
}

// MarshalYAML implements yaml.Marshaler.
func (v variables) MarshalYAML() (any, error) {
	written := map[string]secret{}
	for name, value := range v {
		written[name] = secretOf(value)
	}
	return written, nil
}
