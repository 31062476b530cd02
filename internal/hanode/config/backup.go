// SPDX-License-Identifier: Apache-2.0

package config

import "time"

// Backup is node.BackupConfig.
type Backup struct {
	To          string        `yaml:"to"`
	Every       string        `yaml:"every"`
	Keep        int           `yaml:"keep"`
	MaxAge      time.Duration `yaml:"max_age"`
	Timeout     time.Duration `yaml:"timeout"`
	Recipients  []string      `yaml:"recipients" input:"list"`
	Unencrypted bool          `yaml:"unencrypted"`
}

// S3 converts to node.S3Config.
type S3 struct {
	Endpoint        string `yaml:"endpoint"`
	Region          string `yaml:"region"`
	CAFile          string `yaml:"ca_file"`
	Addressing      string `yaml:"addressing"`
	CredentialsFile string `yaml:"credentials_file"`
}

// Restore converts to node.RestoreConfig.
type Restore struct {
	From         string `yaml:"from"`
	Cluster      string `yaml:"cluster"`
	IdentityFile string `yaml:"identity_file"`
	Ignore       string `yaml:"ignore"`
	IfExists     bool   `yaml:"if_exists"`
}
