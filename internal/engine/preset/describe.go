// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/tidwall/gjson"
)

// Description is what a server says about the weights of a model. Each field may be empty.
type Description struct {
	// Source is the path or the hub's repository from which it has loaded them. For a model in the
	// server's store, it is the model's name.
	Source string
	// Facts is the same for equal models.
	Facts string
	// Digest is set for a model in the server's store.
	Digest string
	// Blobs then has the digests of its weights' files.
	Blobs string
	// Prompt then has its system prompt and its first messages.
	Prompt string
	// Template then has its own template, and is empty if the server shows that of the weights' file.
	Template string
	// Parameters then has those that shape its answers.
	Parameters string
}

// Describer is a Server that says which weights it has.
type Describer interface {
	// Describe returns the loaded model, or those in the server's store. It may reuse what has not
	// changed since an earlier result.
	Describe(ctx context.Context, earlier []Description) ([]Description, error)
}

// getJSON returns the body of a successful response.
func (c *client) getJSON(ctx context.Context, path string) (gjson.Result, error) {
	return asJSON(c.get(ctx, path))
}

func asJSON(a *answer, err error) (gjson.Result, error) {
	if err != nil {
		return gjson.Result{}, err
	}
	if !a.ok() {
		return gjson.Result{}, a.err()
	}
	return gjson.ParseBytes(a.body), nil
}

// Describe implements Describer. A router has no weights of its own.
func (s *llamacpp) Describe(ctx context.Context, _ []Description) ([]Description, error) {
	models, err := s.getJSON(ctx, "/models")
	meta := models.Get("data.0.meta")
	if err != nil || models.Get("data.0.status").Exists() {
		return nil, err
	}
	props, err := s.getJSON(ctx, "/props")
	if err != nil {
		return nil, err
	}

	model := Description{Source: props.Get("model_path").Str}
	facts := []int64{
		meta.Get("n_vocab").Int(),
		meta.Get("n_embd").Int(),
		meta.Get("n_params").Int(),
		meta.Get("size").Int(),
	}
	if !slices.Contains(facts, 0) {
		model.Facts = fmt.Sprint(facts)
	}
	return []Description{model}, nil
}

// Describe implements Describer. The base model comes before its adapters.
func (s *vllm) Describe(ctx context.Context, _ []Description) ([]Description, error) {
	models, err := s.getJSON(ctx, "/v1/models")
	return []Description{{Source: models.Get("data.0.root").Str}}, err
}

// Describe implements Describer.
func (s *sglang) Describe(ctx context.Context, _ []Description) ([]Description, error) {
	a, _, err := s.model(ctx)
	info, err := asJSON(a, err)
	return []Description{{Source: info.Get("model_path").Str}}, err
}

// ollamaBlob matches a file of weights in a Modelfile, and captures its digest.
var ollamaBlob = regexp.MustCompile(`(?m)^(?:FROM|ADAPTER) .*sha256[-:]([0-9a-f]{64})$`)

// ollamaHostParameter matches the line of a parameter that fits a model to a host's hardware.
var ollamaHostParameter = regexp.MustCompile(`^(?:num_(?:ctx|batch|gpu|thread)|main_gpu|low_vram|numa|use_m\w+) `)

// blobsOf returns Description.Blobs for a Modelfile.
func blobsOf(modelfile string) (blobs string) {
	for _, match := range ollamaBlob.FindAllStringSubmatch(modelfile, -1) {
		blobs += match[1]
	}
	return blobs
}

// Describe implements Describer.
func (s *ollama) Describe(ctx context.Context, earlier []Description) (models []Description, _ error) {
	tags, err := s.getJSON(ctx, "/api/tags")
	if err != nil {
		return nil, err
	}
	for _, tag := range tags.Get("models").Array() {
		name := tag.Get("name").Str
		model := Description{
			Source: untagged(name),
			Digest: loaded{Digest: tag.Get("digest").Str}.ref().GetDigest(),
		}
		isLocal := model.Digest != "" && !tag.Get("remote_host").Exists()
		if !isLocal {
			continue
		}

		known := slices.IndexFunc(earlier, func(old Description) bool { return old.Digest == model.Digest })
		if known >= 0 {
			model = earlier[known]
			model.Source = untagged(name)
		} else if s.show(ctx, name, &model) != nil {
			continue // the next call asks again
		}
		models = append(models, model)
	}
	slices.SortFunc(models, func(a, b Description) int { return cmp.Compare(a.Source, b.Source) })
	return models, nil
}

// show adds what a model consists of. It does not load the model.
func (s *ollama) show(ctx context.Context, name string, model *Description) error {
	shown, err := asJSON(s.post(ctx, "/api/show", map[string]string{"model": name}))
	if err != nil {
		return err
	}
	model.Blobs = blobsOf(shown.Get("modelfile").Str)
	if model.Blobs == "" {
		return nil
	}
	parameters := strings.Split(shown.Get("parameters").Str, "\n")
	slices.Sort(parameters) // their order is random
	model.Facts = fmt.Sprintf("%q %q %q %q",
		shown.Get("template").Str, shown.Get("system").Str, shown.Get("messages").Raw, parameters)

	model.Prompt = shown.Get("system").Str
	for _, message := range shown.Get("messages").Array() {
		model.Prompt += fmt.Sprintf("\n%q %q", message.Get("role").Str, message.Get("content").Str)
	}
	if template := shown.Get("template").Str; !strings.Contains(template, "{%") {
		model.Template = template
	}
	parameters = slices.DeleteFunc(parameters, ollamaHostParameter.MatchString)
	model.Parameters = strings.Join(strings.Fields(strings.Join(parameters, " ")), " ")
	return nil
}
