// SPDX-License-Identifier: Apache-2.0

package adapter

import (
	"context"
	"errors"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// shows is a server that says always the same of itself, and loads whatever it is asked for.
type shows struct {
	Instance
	status Status
	loaded []*pb.ModelRef
}

func (s *shows) Watch(_ context.Context, report func(Status)) error {
	report(s.status)
	return nil
}

func (s *shows) Promote(context.Context, Promotion) (*pb.ModelRef, error) {
	return s.status.Model, nil
}

func (s *shows) Load(_ context.Context, m *pb.ModelRef) error {
	s.loaded = append(s.loaded, m)
	return nil
}

func TestRegistered(t *testing.T) {
	const ready, loading = pb.InstanceState_INSTANCE_STATE_READY, pb.InstanceState_INSTANCE_STATE_LOADING
	known := &pb.ModelRef{Name: "llama", Version: "7", Digest: "sha256:7"}
	find := func(name, version string) (*pb.ModelVersion, bool) {
		return &pb.ModelVersion{Ref: known}, name == known.GetName() && version == known.GetVersion()
	}
	for name, c := range map[string]struct {
		state          pb.InstanceState
		shown, started *pb.ModelRef
		want           *pb.ModelRef
	}{
		"a digest is shown": {
			ready,
			&pb.ModelRef{Name: "x", Digest: "sha256:x"},
			known,
			&pb.ModelRef{Name: "x", Digest: "sha256:x"},
		},
		"a registered version is shown": {ready, &pb.ModelRef{Name: "llama", Version: "7"}, nil, known},
		"another version is shown": {
			ready,
			&pb.ModelRef{Name: "llama", Version: "8"},
			nil,
			&pb.ModelRef{Name: "llama", Version: "8"},
		},
		"a name is shown, nothing is said": {ready, &pb.ModelRef{Name: "llama"}, nil, &pb.ModelRef{Name: "llama"}},
		"a name is shown": {
			ready,
			&pb.ModelRef{Name: "served"},
			&pb.ModelRef{Name: "llama", Version: "7"},
			known,
		},
		"nothing is shown": {ready, nil, &pb.ModelRef{Name: "llama", Version: "7"}, known},
		"not registered yet": {
			ready,
			nil,
			&pb.ModelRef{Name: "llama", Version: "8"},
			&pb.ModelRef{Name: "llama", Version: "8"},
		},
		"it loads still": {loading, nil, known, nil},
	} {
		s := &shows{status: Status{State: c.state, Model: c.shown}}
		r := &registered{Instance: s, find: find, started: c.started}
		err := r.Watch(t.Context(), func(got Status) {
			if !proto.Equal(got.Model, c.want) || strings.HasSuffix(got.Reason, "; ") {
				t.Errorf("%s: it has %v, want %v, and says %q", name, got.Model, c.want, got.Reason)
			}
			if got.Started != nil {
				t.Errorf("%s: it is taken for one that Load starts anew", name)
			}
		})
		if err != nil {
			t.Error(err)
		}
		got, err := r.Promote(t.Context(), Promotion{})
		if err != nil || c.state == ready && !proto.Equal(got, c.want) {
			t.Errorf("%s: it serves %v, %v", name, got, err)
		}
	}
}

// A server that is down says what it was started with.
func TestRegistered_Started(t *testing.T) {
	known := &pb.ModelRef{Name: "llama", Version: "7", Digest: "sha256:7"}
	s := &shows{
		status: Status{
			State:   pb.InstanceState_INSTANCE_STATE_DOWN,
			Started: &pb.ModelRef{Name: "llama", Version: "7"},
		},
	}
	r := &registered{
		Instance: s,
		find:     func(string, string) (*pb.ModelVersion, bool) { return &pb.ModelVersion{Ref: known}, true },
	}
	err := r.Watch(t.Context(), func(got Status) {
		if got.Started != known || got.Model != nil {
			t.Errorf("%+v", got)
		}
	})
	if err != nil {
		t.Error(err)
	}
}

// What was started with one version is not asked for another: it may show the same name for both.
func TestRegistered_Load(t *testing.T) {
	known := &pb.ModelRef{Name: "llama", Version: "7", Digest: "sha256:7"}
	s := &shows{}
	r := &registered{
		Instance: s,
		started:  known,
		find:     func(string, string) (*pb.ModelVersion, bool) { return &pb.ModelVersion{Ref: known}, true },
	}
	err := r.Load(t.Context(), &pb.ModelRef{Name: "llama", Version: "8", Digest: "sha256:8"})
	if !errors.Is(err, ErrRestart) || len(s.loaded) != 0 {
		t.Errorf("%v, loaded %v", err, s.loaded)
	}
	if err := r.Load(t.Context(), known); err != nil || len(s.loaded) != 1 { // it may sleep
		t.Errorf("%v, loaded %v", err, s.loaded)
	}
}
