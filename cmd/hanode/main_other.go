// SPDX-License-Identifier: Apache-2.0

//go:build !linux

// Command hanode runs only "hanode gate" on systems other than Linux.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/signal"
	"runtime"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/api/appgate"
	"github.com/hastate/hastate/internal/base/build"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // the next signal has its default effect
	root := &cobra.Command{
		Use:               "hanode",
		Short:             "On " + runtime.GOOS + ", hanode runs only a gate beside an application",
		Version:           build.Version(),
		SilenceErrors:     true,
		SilenceUsage:      true,
		CompletionOptions: cobra.CompletionOptions{HiddenDefaultCmd: true},
	}
	root.SetVersionTemplate("hanode {{.Version}}\n")
	root.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usageError{err} })
	root.AddCommand(newAppGateCommand(), &cobra.Command{
		Use:   "version",
		Short: "Print the version",
		Run:   func(*cobra.Command, []string) { fmt.Println("hanode", root.Version) },
	})
	cmd, err := root.ExecuteContextC(ctx)
	if err == nil {
		return
	}
	if cmd == root {
		err = fmt.Errorf(
			"everything but 'hanode gate' needs Linux, and this is %s: run it in a Linux container or virtual machine",
			runtime.GOOS,
		)
	}
	fmt.Fprintln(os.Stderr, "hanode:", hastate.Reason(err))
	if _, ok := errors.AsType[usageError](err); ok {
		os.Exit(2)
	}
	os.Exit(1)
}

// serveAppGate runs a gate that cannot be reloaded.
func serveAppGate(ctx context.Context, cfg appgate.Config, address string) error {
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("%w: choose another address with --listen", err)
	}
	cfg.Logger.Info("the gate is listening", "url", "http://"+l.Addr().String())
	return appgate.Run(ctx, cfg, l)
}
