// SPDX-License-Identifier: Apache-2.0

//go:build linux

// Command hanode runs one node of a hastate cluster beside a model server.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/base/build"
	"github.com/hastate/hastate/internal/engine/child"
	"github.com/hastate/hastate/internal/hanode/console"
	"github.com/hastate/hastate/internal/reload"
	"github.com/hastate/hastate/internal/reload/reloader"
	"github.com/hastate/hastate/internal/security/confine"
)

// Exit codes.
const (
	exitOK     = 0
	exitFailed = 1
	exitUsage  = 2
)

const (
	// logMemory is how much of the log is kept while nobody reads it.
	logMemory = 4 << 20
	// logPatience is how long the end of the process waits for a reader.
	logPatience = time.Second
)

func main() {
	if code, kept := child.Keep(os.Args); kept { // this process is between a node and its model server
		os.Exit(code)
	}
	if os.Getpid() == 1 && slices.Contains(os.Args[1:], "run") {
		if len(confine.AWSCredentials()) > 0 {
			confine.HideProcess() // it has the node's variables too
		}
		code, err := reload.RunAsInit(os.Args)
		if err != nil {
			console.PrintError(os.Stderr, err)
		}
		os.Exit(code)
	}
	paceCollector()
	limitMemory()
	stderr := console.NewAsyncWriter(os.Stderr, logMemory)
	code := run(os.Args[1:], os.Stdout, stderr)
	stderr.Close(logPatience)
	os.Exit(code)
}

// run is main without the process: a first SIGINT or SIGTERM ends it in an
// orderly way, a second one at once. A SIGHUP, of a terminal that is closed or of somebody
// who wants files to be read again, ends it in an orderly way, too, unless it was ignored
// at the start (nohup).
func run(args []string, stdout, stderr io.Writer) int {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
		again := make(chan os.Signal, 1) // a terminal may send it twice: the second one has no effect
		signal.Notify(again, syscall.SIGHUP)
		defer signal.Stop(again)
	}
	ctx, stop := signal.NotifyContext(context.Background(), signals...)
	defer stop()
	context.AfterFunc(ctx, stop) // the next signal has its default effect
	r, args, err := reloader.New(args)
	if err != nil {
		console.PrintError(stderr, err)
		return exitUsage
	}
	root := newRoot()
	root.SetArgs(args)
	root.SetOut(stdout)
	root.SetErr(stderr)
	cmd, err := root.ExecuteContextC(reloader.NewContext(ctx, r))
	if err != nil {
		r.Report(hastate.Reason(err))
	}
	var exited console.ExitError
	var usage usageError
	var ended *child.EndedError
	switch {
	case err == nil:
		return exitOK
	case errors.As(err, &exited):
		return int(exited)
	case r.CheckOnly(): // the previous process logs the error
		return exitUsage
	case errors.As(err, &usage):
		console.PrintError(stderr, err)
		fmt.Fprintf(stderr, "See '%s --help'.\n", cmd.CommandPath())
		return exitUsage
	case errors.As(err, &ended):
		console.PrintError(stderr, err)
		return ended.Code
	default:
		console.PrintError(stderr, err)
		return exitFailed
	}
}

func newRoot() *cobra.Command {
	root := &cobra.Command{
		Use: "hanode",
		Short: "One node of a hastate cluster: " +
			"keeps one AI-serving instance primary and promotes a standby when it stops",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) > 0 {
				return usageError{fmt.Errorf("unknown command %q", args[0])}
			}
			return nil
		},
		RunE:              func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
		SilenceErrors:     true,
		SilenceUsage:      true,
		CompletionOptions: cobra.CompletionOptions{HiddenDefaultCmd: true},
	}
	root.Version = build.Version() + buildNote
	root.SetVersionTemplate("hanode {{.Version}}\n")
	root.Flags().Bool("version", false, "print the version")
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageError{err} })
	root.AddCommand(
		groupFlags(newRunCommand(), runFlagGroups()...),
		newInstallCommand(),
		newInstallCheckCommand(),
		newInstallApplyCommand(),
		newInstallDrainCommand(),
		newInstallResumeCommand(),
	)
	root.AddCommand(
		newAppGateCommand(), newReloadCommand(), newDemoCommand(), newTextserverCommand(), newConfigCommand(),
		newMigrateLogCommand(), newCopyCommand(), newVersionCommand(), newConfineCommand(),
	)
	return root
}

func newVersionCommand() *cobra.Command {
	return &cobra.Command{
		Use: "version", Short: "Print the version", Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			fmt.Fprintln(cmd.OutOrStdout(), "hanode", cmd.Root().Version)
			return nil
		},
	}
}

func noArgs(_ *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usageError{fmt.Errorf("unexpected argument %q", args[0])}
	}
	return nil
}
