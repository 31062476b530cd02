// SPDX-License-Identifier: Apache-2.0

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/fleet/localfleet"
	"github.com/hastate/hastate/internal/security/auth"
	"github.com/hastate/hastate/internal/security/pki"
)

const day = 24 * time.Hour

func (a *app) certCmd() *cobra.Command {
	var dir string
	list := &cobra.Command{
		Use: "list", Short: "Show the role, expiry and ID of each certificate in the directory", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			infos, err := pki.List(dir)
			if err != nil {
				err = adviceError{err, "check --dir and the files in it"}
				if len(infos) == 0 {
					return err
				}
			}
			return cmp.Or(
				a.printValue(map[string]any{"certificates": infos}, func(t table) { certTable(t, infos) }),
				err,
			)
		},
	}
	cmd := noun("cert", "Create a CA and issue certificates, offline", a.certInitCmd(&dir), a.certIssueCmd(&dir), list)
	cmd.PersistentFlags().StringVar(&dir, "dir", ".", "`directory` of the CA and its certificates")
	return cmd
}

func (a *app) certInitCmd(dir *string) *cobra.Command {
	var validFor time.Duration
	cmd := &cobra.Command{
		Use: "init", Short: "Create a CA: ca.pem and ca.key", Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			info, err := pki.Init(*dir, validFor)
			if err != nil {
				return certError(err, "a CA is never overwritten: issue certificates from it, or choose another --dir")
			}
			return a.printValue(info, func(t table) {
				t.line(
					"created %s and its key, valid until %s. Keep ca.key off the nodes: only hactl cert issue needs it",
					info.File,
					info.Expires.Format(time.DateOnly),
				)
			})
		},
	}
	cmd.Flags().DurationVar(&validFor, "valid-for", 3650*day, "validity period, such as 90d")
	return cmd
}

func (a *app) certIssueCmd(dir *string) *cobra.Command {
	var r pki.Request
	var role string
	cmd := &cobra.Command{
		Use: "issue NAME --role ROLE", Short: "Issue NAME.pem and NAME.key", Args: exactly(1),
		Long: `Issue a certificate with a role. For a node, NAME is its --node-id, and --host lists its
advertised host. A node certificate is also valid for loopback and for the name
` + auth.ClusterDNSName + `, which all nodes share.`,
		Example: `  hactl cert issue n1 --role node --host 10.0.0.1 --dir certs
  hactl cert issue chat --role app --group llm --dir certs`,
		RunE: func(_ *cobra.Command, args []string) error {
			if role == "" {
				return usagef("--role is required: node, admin, operator, app, reader or gate")
			}
			r.Name = args[0]
			r.Role = auth.Role(input.Keyword(role))
			r.Hosts = input.List(strings.Join(r.Hosts, ","))
			return a.issueCert(*dir, r)
		},
	}
	f := cmd.Flags()
	f.StringVar(&role, "role", "", "`role`: node, admin, operator, app, reader or gate")
	f.StringArrayVar(&r.Hosts, "host", nil, "DNS name or IP `address` of the node; repeatable")
	f.StringSliceVar(&r.Groups, "group", nil,
		"limit an app to this `group`; "+
			"repeatable (default all groups but gate-responses, which has the stored prompts)")
	f.DurationVar(&r.ValidFor, "valid-for", 365*day, "validity period, such as 90d; at most that of the CA")
	f.BoolVar(&r.Replace, "force", false, "replace the existing files of NAME")
	// An empty value, as from an unset shell variable, must not mean all groups.
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if f.Changed("group") && len(r.Groups) == 0 {
			return usagef("--group is empty")
		}
		return nil
	}
	return cmd
}

func (a *app) issueCert(dir string, r pki.Request) error {
	// A server is kept only from the files that existed when its fleet started.
	isServersOwn := r.Role == auth.App && len(r.Groups) > 0
	if !isServersOwn && localfleet.IsRunning(dir) {
		return adviceError{
			fmt.Errorf("'hactl up' is running %s, and its model servers could read the new key", dir),
			"stop it, issue the certificate, and start it again",
		}
	}
	old, oldErr := pki.Read(filepath.Join(dir, r.Name+".pem"))
	info, err := pki.Issue(dir, r)
	if errors.Is(err, fs.ErrNotExist) {
		return adviceError{err, "give the --dir that has ca.pem and ca.key, or create a CA with hactl cert init"}
	}
	if err != nil {
		return certError(err, "choose another name, or replace the certificate with --force")
	}
	if oldErr == nil && time.Now().Before(old.Expires) {
		a.notef("the replaced certificate stays valid until %s. To block it: hactl auth revoke %s",
			old.Expires.Format(time.DateOnly), old.ID)
	}
	if r.Role == auth.Node && len(r.Hosts) == 0 {
		a.notef("no --host given: the node can advertise only %s or a loopback address", r.Name)
	}
	return a.printValue(info, func(t table) {
		t.line("issued %s and its key with role %s, valid until %s",
			info.File, info.Role, info.Expires.Format(time.DateOnly))
	})
}

func certError(err error, ifExists string) error {
	switch {
	case errors.Is(err, hastate.ErrInvalid):
		return usageError{err}
	case errors.Is(err, hastate.ErrAlreadyExists):
		return adviceError{err, ifExists}
	}
	return adviceError{err, "check --dir and the files in it"}
}

func certTable(t table, infos []pki.Info) {
	t.head("FILE", "ROLE", "EXPIRES", "ID", prose("HOSTS OR GROUPS"))
	for _, c := range infos {
		expires := c.Expires.Format(time.DateOnly)
		if time.Now().After(c.Expires) {
			expires += " (expired)"
		}
		t.row(filepath.Base(c.File), c.Role, expires, c.ID, prose(strings.Join(slices.Concat(c.Hosts, c.Groups), ",")))
	}
}
