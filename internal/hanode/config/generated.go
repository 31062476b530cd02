// SPDX-License-Identifier: Apache-2.0

//go:build linux

package config

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/adapter"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/status/advice"
	"github.com/hastate/hastate/node"
)

// CheckGenerated returns what a node would refuse in a file that "hactl init" has generated. It
// runs on the operator's machine, so files and programs are left to "hanode install".
func CheckGenerated(text []byte) error {
	o := Default()
	if err := input.DecodeYAML(text, &o); err != nil {
		return err
	}
	o = o.Normalized()
	o.removeFiles()
	if err := errors.Join(o.ValidateNice(), o.checkChild(), o.ValidateAccess()); err != nil {
		return err
	}

	cfg, err := NodeConfig(o, io.Discard)
	if err != nil {
		return err
	}
	for i := range cfg.Instances {
		cfg.Instances[i].Attach.Killable = len(o.Child.Command) > 0
	}
	if err := cfg.Validate(); err != nil {
		return err
	}

	// Check would look for the instances' hooks, and for the backup to restore.
	cfg.Instances = nil
	cfg.Restore = node.RestoreConfig{}
	return cfg.Check()
}

// removeFiles removes the names of certificates and keys. It moves the listeners to loopback, where
// they need no certificate.
func (o *Options) removeFiles() {
	for _, path := range o.filePaths() {
		*path = ""
	}
	for _, address := range []*string{&o.Listen, &o.HTTPListen, &o.APIListen, &o.Gate.Listen} {
		if _, port, err := net.SplitHostPort(*address); err == nil {
			*address = net.JoinHostPort("127.0.0.1", port)
		}
	}

	// Without a file of keys, a gate cannot tell clients apart by them.
	limits := []*ClientLimits{&o.Gate.Client}
	for i := range o.Gate.Routes {
		limits = append(limits, &o.Gate.Routes[i].Client)
	}
	for _, limit := range limits {
		if limit.Key == "api-key" {
			limit.Key = "address"
		}
	}
}

// checkChild checks the settings of the model server, with this program in place of its command.
func (o *Options) checkChild() error {
	c := o.Child
	if len(c.Command) == 0 {
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	_, err = child.New(child.Config{
		Command:      []string{self},
		Mark:         o.NodeID,
		Crashes:      c.Crashes,
		Window:       c.Window,
		StartTimeout: c.StartTimeout,
		StopTimeout:  c.StopTimeout,
	})
	return errors.Join(err, c.Validate(), o.ValidateSpare())
}

// ValidateNice checks Nice.
func (o Options) ValidateNice() error {
	if o.Nice < -20 || o.Nice > 19 {
		return fmt.Errorf("nice %d must be between -20 and 19", o.Nice)
	}
	return nil
}

// ValidateSpare refuses the settings with which a spare could not start and stop on demand.
func (o Options) ValidateSpare() error {
	if len(o.Child.SpareGPUs) == 0 || len(o.Instances) == 0 {
		return nil
	}
	staysLoaded := adapter.Standby(o.Instances[0].Standby) == adapter.StandbyHot
	if o.Gate.Listen == "" || o.Child.Restart == RestartNever || staysLoaded {
		return errors.New(
			"a spare needs --gate-listen, and cannot have --child-restart never or --instance-standby hot")
	}
	return nil
}

// Advise returns err, with the keys of fleet.yaml in place of flags if the node is part of a fleet.
func (o Options) Advise(err error) error {
	if err == nil || !o.InFleet() {
		return err
	}
	return fleetError{err}
}

// fleetError is an error for the user of a fleet file.
type fleetError struct{ error }

func (e fleetError) Error() string { return advice.ForFleet(e.error.Error()) }

func (e fleetError) Unwrap() error { return e.error }
