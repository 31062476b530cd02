// SPDX-License-Identifier: Apache-2.0

//go:build linux

package main

import (
	"encoding/json"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/engine/container"
	"github.com/hastate/hastate/internal/fleet/install"
	"github.com/hastate/hastate/internal/fleet/provision"
	"github.com/hastate/hastate/internal/hanode/config"
	"github.com/hastate/hastate/internal/security/confine"
)

// packagedDataDir is the data directory of hanode.service.
const packagedDataDir = "/var/lib/hanode"

// hostSecrets have the keys and the data of all nodes that the packaged units run.
var hostSecrets = []string{packagedDataDir, provision.ServerDataDir, install.KeyDir}

// confinementOf returns which files the node's server may open, or nil if it is not confined.
func confinementOf(o config.Options) *confine.Policy {
	wanted := len(o.Child.Hide) > 0 || confine.InSandbox()
	if o.Child.Confine != nil {
		wanted = *o.Child.Confine
	}
	// A container's runtime keeps it apart.
	run, _ := container.Parse(o.Child.Command) // child.New reports the error
	if !wanted || run != nil {
		return nil
	}

	dataDir := absolute(o.DataDir)
	policy := &confine.Policy{
		Hidden:   hiddenPaths(o),
		Readable: []string{filepath.Join(dataDir, serverTLSDir), install.ServerKeyDir(o.NodeID)},
		Caches:   cacheDirs(o),
	}
	// The operator may have put weights or a log into a data directory, or beside the backups.
	for _, word := range o.Child.Command {
		path := word[strings.LastIndex(word, "=")+1:]
		if before, _, hasPlaceholder := strings.Cut(path, "{"); hasPlaceholder {
			path = filepath.Dir(before)
		}
		isInData := confine.Within(path, dataDir) || confine.Within(path, packagedDataDir)
		if isInData && !confine.Within(dataDir, filepath.Clean(path)) {
			policy.Writable = append(policy.Writable, filepath.Clean(path))
		}
		for _, store := range backupDirs(o) {
			if rest, isInStore := strings.CutPrefix(filepath.Clean(path), store+"/"); isInStore {
				entry, _, _ := strings.Cut(rest, "/") // a program needs its libraries too
				policy.Writable = append(policy.Writable, filepath.Join(store, entry))
			}
		}
	}
	return policy
}

// hiddenPaths returns where this node and the host's others have their secrets and their data.
func hiddenPaths(o config.Options) []string {
	dataDir := absolute(o.DataDir)
	paths := []string{dataDir}
	for _, dir := range hostSecrets {
		// In the chart, that volume also has the server's caches.
		if dir != packagedDataDir || filepath.Dir(dataDir) != dir {
			paths = append(paths, dir)
		}
	}
	for _, path := range o.Child.Hide {
		paths = append(paths, absolute(path))
	}
	paths = append(paths, backupDirs(o)...)

	// The key of the server's own API is no secret from it.
	ofNode := o
	ofNode.Instances = nil
	files := []string{o.TLS.Key, o.Gate.TLS.Key, o.Gate.APIKeysFile}
	for _, file := range ofNode.SecretFiles() {
		files = append(files, *file)
	}
	for _, file := range files {
		// Hiding a file in /etc would take resolv.conf from the server whenever that is replaced.
		if file != "" && !confine.Within(absolute(file), "/etc") {
			paths = append(paths, absolute(file))
		}
	}
	slices.Sort(paths)
	return slices.Compact(paths)
}

// backupDirs returns the directories on this host that have backups.
func backupDirs(o config.Options) (dirs []string) {
	for _, store := range []string{o.Backup.To, o.Restore.From} {
		if store = strings.TrimPrefix(store, "file://"); store != "" && !strings.Contains(store, "://") {
			dirs = append(dirs, absolute(store))
		}
	}
	return dirs
}

// cacheDirs returns the directories in which the server would keep its caches.
func cacheDirs(o config.Options) (dirs []string) {
	for _, name := range confine.CacheVariables {
		dir, _ := serverVariable(o, name)
		switch {
		case !filepath.IsAbs(dir):
		case name == "HOME":
			for _, cache := range confine.HomeCaches {
				dirs = append(dirs, filepath.Join(dir, cache))
			}
		default:
			dirs = append(dirs, filepath.Clean(dir))
		}
	}
	return dirs
}

// serverVariable returns a variable that the operator has set for the server.
func serverVariable(o config.Options, name string) (value string, isSet bool) {
	variables, _ := child.Unwrap(o.Child.Command)
	for _, variable := range slices.Backward(variables) {
		if value, ok := strings.CutPrefix(variable, name+"="); ok {
			return value, true
		}
	}
	return os.LookupEnv(name)
}

// withheldVariables returns the names of this process's variables that the server does not get.
func withheldVariables(o config.Options, policy *confine.Policy) []string {
	names := o.SecretVariables()
	// In the chart, this has the node's certificate, for the operator's hactl.
	const contexts = "HACTL_CONFIG"
	if file := os.Getenv(contexts); file != "" && policy != nil && policy.Hides(absolute(file)) {
		names = append(names, contexts)
	}
	return names
}

// warnOfReadableKey logs how to keep the node's key from a server that could read it.
func warnOfReadableKey(o config.Options, policy *confine.Policy, log *slog.Logger) {
	run, _ := container.Parse(o.Child.Command) // child.New reports the error
	key, _ := filepath.EvalSymlinks(absolute(o.TLS.Key))
	switch {
	case o.TLS.Key == "" || run != nil || o.InFleet() || o.Child.Confine != nil && policy == nil:
	case policy == nil:
		log.Warn("the model server can read this node's key and data: add --child-confine")
	case !policy.Hides(absolute(o.TLS.Key)) && !policy.Hides(key):
		log.Warn("the model server can read this node's key: move it to "+install.KeyDir, "file", o.TLS.Key)
	}
}

func absolute(path string) string {
	full, _ := filepath.Abs(path) // without a working directory, the node has not started
	return full
}

// newConfineCommand runs what belongs to a model server, but is not started by its keeper: its
// check, or its weights daemon.
func newConfineCommand() *cobra.Command {
	var encoded string
	cmd := &cobra.Command{
		Use: child.ConfineCommand + " -- COMMAND [ARGS]", Hidden: true, Args: cobra.MinimumNArgs(1),
		RunE: func(_ *cobra.Command, command []string) error {
			policy := confine.Policy{Hidden: slices.Clone(hostSecrets)}
			warnings := io.Writer(os.Stderr)
			if encoded != "" {
				warnings = io.Discard // the node logs those of the server
				if err := json.Unmarshal([]byte(encoded), &policy); err != nil {
					return usageError{err}
				}
			}
			path, err := exec.LookPath(command[0])
			if err != nil {
				return err
			}
			_ = os.Unsetenv(config.SecretsVariable) // the name is valid
			return policy.Exec(path, command, warnings)
		},
	}
	cmd.Flags().StringVar(&encoded, "policy", "", "the files that it may open, as JSON")
	return cmd
}
