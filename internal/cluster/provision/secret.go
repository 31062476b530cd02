// SPDX-License-Identifier: Apache-2.0

package provision

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/hastate/hastate/internal/base/input"
)

// secret is a text in FleetFile, or says where to find it. Errors never quote the text.
type secret struct {
	Value string `yaml:"value,omitempty"`
	Env   string `yaml:"env,omitempty"`
	File  string `yaml:"file,omitempty"`
	// bare is set if Value was written without its key.
	bare bool
}

// DecodeForm implements input.SeveralForms.
func (s *secret) DecodeForm(n *yaml.Node, decode func(*yaml.Node, any)) error {
	s.bare = n.Kind == yaml.ScalarNode
	if s.bare {
		decode(n, &s.Value)
		return nil
	}
	if n.Kind != yaml.MappingNode || len(n.Content) != 2 || n.Content[1].Value == "" && n.Content[1].Alias == nil {
		return errors.New("write a text, {env: NAME} or {file: PATH}, and quote a text that starts with [ or {")
	}
	var written struct {
		Value string `yaml:"value"`
		Env   string `yaml:"env"`
		File  string `yaml:"file"`
	}
	decode(n, &written)
	s.Value = written.Value
	s.Env = written.Env
	s.File = written.File
	return nil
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
func (s secret) read(dir string) (text string, err error) {
	switch {
	case s.Env != "" && !variableName.MatchString(s.Env):
		return "", errors.New("write only the variable's name after env, without $")
	case s.Env != "":
		if text = os.Getenv(s.Env); text == "" {
			return "", fmt.Errorf("the variable %s is empty or not set where hactl runs", s.Env)
		}
	case s.File != "":
		data, err := readUserFile(dir, s.File)
		if err != nil {
			return "", err
		}
		if text = strings.TrimSpace(string(data)); text == "" || strings.Contains(text, "\x00") {
			return "", fmt.Errorf("%s is empty, or is not text", s.File)
		}
	default:
		text = s.Value
	}
	return text, nil
}

// userPath returns the path of a file that FleetFile names.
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

func readUserFile(dir, name string) ([]byte, error) {
	file, err := os.Open(userPath(dir, name))
	if err != nil {
		return nil, err
	}
	defer func() { _ = file.Close() }()
	data, err := io.ReadAll(io.LimitReader(file, maxFileBytes+1))
	if len(data) > maxFileBytes {
		return nil, fmt.Errorf("%s is larger than %d bytes", file.Name(), maxFileBytes)
	}
	return input.Text(data), err
}

// variables are a server's. A reference stays one until the server's envFile is written, so that no
// message and no edit of FleetFile can reveal its text. See secretOf.
type variables map[string]string

// These prefixes mark a reference among variables. A real value has no NUL.
const envReference, fileReference = "\x00env:", "\x00file:"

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

// DecodeForm implements input.SeveralForms.
func (v *variables) DecodeForm(n *yaml.Node, decode func(*yaml.Node, any)) error {
	var written map[string]secret
	decode(n, &written)
	*v = variables{}
	for name, s := range written {
		(*v)[name] = s.Value
		if s.Env != "" {
			(*v)[name] = envReference + s.Env
		} else if s.File != "" {
			(*v)[name] = fileReference + s.File
		}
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

// secretInCommand matches a flag or a variable whose name suggests a secret, and then its value or
// values.
var secretInCommand = regexp.MustCompile(`(?i)((?:(?:\b|_|api)(?:key|token|secret|password)|-hft)"?(?:=|` +
	`,? +))("(?:[^"\\]|\\.)*"|[^\s,\]]+)((?:, [^-"\s][^\s,\]]*|, "[^-](?:[^"\\]|\\.)*")*)`)

// urlCredentials matches the user and the password of a URL.
var urlCredentials = regexp.MustCompile(`://[^/\s"]+@`)

// hideSecrets hides the credentials of URLs in a line of a ConfigFile, and keys and tokens in the
// server's command.
func hideSecrets(line string) string {
	line = urlCredentials.ReplaceAllString(line, "://(hidden)@")
	if !strings.HasPrefix(strings.TrimSpace(line), "command:") {
		return line
	}
	return secretInCommand.ReplaceAllStringFunc(line, func(match string) string {
		m := secretInCommand.FindStringSubmatch(match)
		if strings.HasSuffix(m[1], "=") { // only a flag takes several values
			return m[1] + "(hidden)" + m[3]
		}
		return m[1] + "(hidden)"
	})
}
