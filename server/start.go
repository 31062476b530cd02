// SPDX-License-Identifier: Apache-2.0

package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/hastate/hastate"
	"github.com/hastate/hastate/client"
	"github.com/hastate/hastate/internal/state/modelref"
	"github.com/hastate/hastate/internal/state/serverenv"
	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// Start returns a Server that listens for the hanode which has started this process. That node
// supplies the group, the addresses, the model's version, and a Client unless cfg has one. If the
// version is not Config.Model, Start first loads it with Config.OnLoad.
func Start(cfg Config) (*Server, error) {
	listen := os.Getenv(serverenv.Listen)
	if listen == "" {
		return nil, fmt.Errorf("%w: %s is not set: let hanode start this program, with 'preset: stateful' in "+
			"fleet.yaml or with --instance-kind grpc, or else use New and Listen", hastate.ErrInvalid, serverenv.Listen)
	}
	if listen == os.Getenv(serverenv.Address) {
		return nil, fmt.Errorf("%w: the node and the clients both use %s: write 'preset: stateful' in fleet.yaml, "+
			"or give --instance-target a port of its own", hastate.ErrInvalid, listen)
	}
	cfg.Group = cmp.Or(cfg.Group, os.Getenv(serverenv.Group))
	if err := cfg.takeModel(os.Getenv(serverenv.Model)); err != nil {
		return nil, err
	}

	var own *client.Client
	if cfg.Client == nil {
		var err error
		own, err = dialNode(cfg)
		if err != nil {
			return nil, err
		}
		cfg.Client = own
	}
	s := New(cfg)
	s.ownClient = own
	s.address = os.Getenv(serverenv.Address)
	if err := s.Listen(listen); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// Address returns the host:port at which the node expects the server to take clients' requests. It
// is empty unless the Server is from Start.
func (s *Server) Address() string { return s.address }

// Model returns the version that the server has now, or nil.
func (s *Server) Model() *pb.ModelRef {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.model
}

// takeModel makes a version, as NAME:VERSION or "", the one that the server starts with.
func (cfg *Config) takeModel(text string) error {
	name, version, _ := strings.Cut(text, ":")
	model := &pb.ModelRef{Name: name, Version: version}
	switch {
	case text == "" || modelref.Same(cfg.Model, model):
		return nil
	case cfg.OnLoad != nil:
		if err := cfg.OnLoad(context.Background(), model); err != nil {
			return fmt.Errorf("load %s: %w", text, err)
		}
	case cfg.Model != nil:
		return fmt.Errorf(
			"%w: the node has started this server with %s, but Config.Model is %s:%s: remove Config.Model",
			hastate.ErrInvalid,
			text,
			cfg.Model.GetName(),
			cfg.Model.GetVersion(),
		)
	}
	cfg.Model = model
	return nil
}

func dialNode(cfg Config) (*client.Client, error) {
	return client.Dial(client.Options{
		Endpoints:      strings.Split(os.Getenv(serverenv.Endpoints), ","),
		AllowPlaintext: os.Getenv(serverenv.Plaintext) == "true",
		TLS: client.TLS{
			CA:   os.Getenv(serverenv.CA),
			Cert: os.Getenv(serverenv.Cert),
			Key:  os.Getenv(serverenv.Key),
		},
		Name:   "server of " + cfg.Group,
		Logger: cfg.Logger,
	})
}
