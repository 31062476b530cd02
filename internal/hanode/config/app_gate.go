// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/pflag"

	"github.com/hastate/hastate/internal/base/input"
)

// appGateFile is the configuration file in a bundle.
const appGateFile = "gate.yaml"

// AppGate is the configuration of "hanode gate": defaults, then the file, then flags.
type AppGate struct {
	Listen         string        `yaml:"listen"`
	Members        []string      `yaml:"members" input:"list"`
	TLS            TLS           `yaml:"tls"`
	Name           string        `yaml:"name"`
	AllowPlaintext bool          `yaml:"allow_plaintext"`
	Open           bool          `yaml:"open"`
	AccessLog      bool          `yaml:"access_log"`
	StopTimeout    time.Duration `yaml:"stop_timeout"`
}

// DefineAppGateFlags defines the flags that LoadAppGate reads.
func DefineAppGateFlags(flags *pflag.FlagSet) {
	var o AppGate
	AppGateSettings.setDefaults(&o)
	o.bindFlags(flags)
}

func (o *AppGate) bindFlags(flags *pflag.FlagSet) {
	for s := range AppGateSettings.All() {
		s.bind(flags, o)
	}
	input.Flags(flags)
}

// LoadAppGate merges the defaults, the bundle if there is one, and the flags that were given, and
// checks the result.
func LoadAppGate(bundle string, given *pflag.FlagSet) (AppGate, error) {
	var o AppGate
	AppGateSettings.setDefaults(&o)
	if bundle != "" {
		if err := o.read(bundle); err != nil {
			return o, err
		}
	}

	bound := pflag.NewFlagSet("options", pflag.ContinueOnError)
	o.bindFlags(bound)
	var errs []error
	given.Visit(func(f *pflag.Flag) {
		if bound.Lookup(f.Name) != nil {
			errs = append(errs, bound.Set(f.Name, f.Value.String()))
		}
	})
	if err := errors.Join(errs...); err != nil {
		return o, err
	}

	err := o.check()
	return o, err
}

// read decodes a bundle, or the file in it, over o.
func (o *AppGate) read(path string) error {
	if info, err := os.Stat(path); err == nil && info.IsDir() {
		path = filepath.Join(path, appGateFile)
	}
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf(`%w: give the directory app-gate that "hactl init" writes`, err)
	}
	if err != nil {
		return err
	}
	if err := input.DecodeYAML(data, o); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	for _, name := range []*string{&o.TLS.Cert, &o.TLS.Key, &o.TLS.CA} {
		if *name != "" && !filepath.IsAbs(*name) {
			*name = filepath.Join(filepath.Dir(path), *name)
		}
	}
	return nil
}

// NeedsKeys reports whether the gate may follow only members that check API keys.
func (o AppGate) NeedsKeys() bool { return !o.Open && isBeyondLoopback(o.Listen) }

// isBeyondLoopback reports whether an address is host:port, with a host that is not loopback.
func isBeyondLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && !input.Loopback(host)
}

// check brings the addresses into their canonical form, and refuses what the gate cannot run with.
func (o *AppGate) check() error {
	secure := o.TLS.Cert != "" || o.TLS.Key != "" || o.TLS.CA != ""
	o.Listen = input.Address(o.Listen)
	switch host, _, err := net.SplitHostPort(o.Listen); {
	case err != nil:
		return fmt.Errorf("the listen address %q is not host:port", o.Listen)
	case !input.Loopback(host) && !o.AllowPlaintext:
		return fmt.Errorf("the listen address %q is not loopback, and this gate serves no TLS: "+
			"run it on the application's host, or pass --allow-plaintext",
			o.Listen)
	case len(o.Members) == 0:
		return errors.New(`no members: give the directory app-gate that "hactl init" writes, or --members`)
	case secure && (o.TLS.Cert == "" || o.TLS.Key == "" || o.TLS.CA == ""):
		return errors.New("tls needs all of cert, key and ca")
	case o.StopTimeout < 0:
		return errors.New("the stop timeout must not be negative")
	}
	for i, member := range o.Members {
		o.Members[i] = input.Address(member)
		host, _, err := net.SplitHostPort(o.Members[i])
		if err != nil || input.RefuseURL(o.Members[i]) != nil {
			return fmt.Errorf("member %q is not host:port: use a node's --listen address, such as gpu1:7001", member)
		}
		if !secure && !input.Loopback(host) && !o.AllowPlaintext {
			return fmt.Errorf(
				"member %s is on another machine and there is no TLS: give a certificate, or pass --allow-plaintext",
				member,
			)
		}
	}
	return nil
}
