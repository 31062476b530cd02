// SPDX-License-Identifier: Apache-2.0

package features

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	pb "github.com/hastate/hastate/proto/hastate/v1"
)

// shards is how many files the model has whose digest is computed.
const shards = 4

func (r *run) models() {
	r.prepare(inProcess(r.registerVersions))
	lastVersion := version(r.size.Versions - 1).GetRef().GetVersion()

	const list = "List model versions"
	r.repeat(list, viaGo, r.rpc(func(ctx context.Context, cc grpc.ClientConnInterface) error {
		res, err := pb.NewModelServiceClient(cc).ListModels(ctx, &pb.ListModelsRequest{Name: "llama"})
		return cmp.Or(err, expectCount(len(res.GetModels()), r.size.Versions))
	}))
	r.repeat(list, viaHTTP, r.http(lastVersion, http.MethodGet, "/models", nil))
	r.repeat(list, viaHactl, r.hactl(lastVersion, "model", "list"))

	const register = "Register a version"
	next := r.size.Versions
	r.repeat(register, viaGo, inProcess(func() error {
		next++
		return r.register(version(next))
	}))
	r.repeat(register, viaHTTP, expecting("llama", func() ([]byte, error) {
		next++
		return r.api(http.MethodPost, "/models", object{"model": version(next)})
	}))
	r.once(register, viaHactl, r.hactl("llama:new", "model", "register", "llama:new", "--digest", digest(0xffffff)))

	r.prepare(inProcess(r.writeWeights))
	r.once("Register a model's files", viaHactl,
		r.hactl("sha256:", "model", "register", "llama:files", "--file", r.path("weights")))

	r.once("Roll out a version", viaHactl, r.hactl("done", "rollout", "start", notesGroup, "notes:v2", "--watch"))
	const show = "Show the rollout"
	r.repeat(show, viaHTTP, r.http("v2", http.MethodGet, "/groups/"+notesGroup+"/rollout", nil))
	r.repeat(show, viaHactl, r.hactl("v2", "rollout", "status", notesGroup))
	r.repeat(show, viaDashboard, r.panel("v2", "rollout"))
}

func digest(i int) string { return fmt.Sprintf("sha256:%064x", i) }

func version(i int) *pb.ModelVersion {
	return &pb.ModelVersion{
		Ref:    &pb.ModelRef{Name: "llama", Version: fmt.Sprint("v", i), Digest: digest(i)},
		Uri:    fmt.Sprint("s3://models/llama/v", i),
		Engine: "vllm",
	}
}

func (r *run) register(model *pb.ModelVersion) error {
	_, err := r.rpc(func(ctx context.Context, cc grpc.ClientConnInterface) error {
		_, err := pb.NewModelServiceClient(cc).Register(ctx, &pb.RegisterRequest{Model: model})
		return err
	})()
	return err
}

func (r *run) registerVersions() error {
	var calls errgroup.Group
	calls.SetLimit(64)
	for i := range r.size.Versions {
		calls.Go(func() error { return r.register(version(i)) })
	}
	return calls.Wait()
}

// writeWeights writes sparse files, so that the disk's speed does not count.
func (r *run) writeWeights() error {
	err := os.Mkdir(r.path("weights"), 0o700)
	for i := range shards {
		path := r.path("weights", fmt.Sprintf("model-%d.safetensors", i))
		err = errors.Join(err, os.WriteFile(path, nil, 0o600), os.Truncate(path, r.size.ModelBytes/shards))
	}
	return err
}
