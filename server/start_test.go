// SPDX-License-Identifier: Apache-2.0

package server_test

import (
	"context"
	"errors"
	"testing"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/internal/state/serverenv"
	pb "github.com/hastate/hastate/proto/hastate/v1"
	"github.com/hastate/hastate/server"
)

func TestStart_TakesWhatItsNodePasses(t *testing.T) {
	refused := func(why string, cfg server.Config) {
		t.Helper()
		if _, err := server.Start(cfg); !errors.Is(err, hastate.ErrInvalid) {
			t.Errorf("%s: %v", why, err)
		}
	}
	refused("without a node", server.Config{})
	t.Setenv(serverenv.Listen, "127.0.0.1:0")
	t.Setenv(serverenv.Address, "127.0.0.1:0")
	t.Setenv(serverenv.Endpoints, "127.0.0.1:1")
	t.Setenv(serverenv.Model, "m:v2")
	refused("with one port for both", server.Config{})
	t.Setenv(serverenv.Address, "127.0.0.1:8000")
	old := &pb.ModelRef{Name: "m", Version: "v1"}
	refused("with another version and no OnLoad", server.Config{Model: old})

	loaded := ""
	s, err := server.Start(server.Config{Model: old, OnLoad: func(_ context.Context, model *pb.ModelRef) error {
		loaded = model.GetVersion()
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	if loaded != "v2" || s.Model().GetVersion() != "v2" || s.Address() != "127.0.0.1:8000" {
		t.Errorf("it has loaded %q, and has %v at %s", loaded, s.Model(), s.Address())
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
}
