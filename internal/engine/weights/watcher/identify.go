// SPDX-License-Identifier: Apache-2.0

package watcher

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hastate/hastate/internal/base/input"
	"github.com/hastate/hastate/internal/engine/preset"
	"github.com/hastate/hastate/internal/engine/weights"
)

// maxName bounds the name of a model, in bytes.
const maxName = 200

// engineCommand matches the command of a server that reports the path of its weights.
var engineCommand = regexp.MustCompile(`(?i)vllm|sglang|llama`)

// incidental matches a word of a command that selects no weights: a flag's name, a port, an address
// or a list of GPUs.
var incidental = regexp.MustCompile(`^(-[\w-]+=?)?[\d.,:]*$`)

var errReplaced = errors.New("the files have changed since the server started")

// identify updates the record. mayBeNew is set if the server may have restarted since the last call.
func (w *Watcher) identify(ctx context.Context, mayBeNew bool) {
	last := *w.last.Load()
	server := process{id: last.Process}
	if mayBeNew {
		server = w.findProcess()
	}
	isNew := server.id != last.Process
	if isNew {
		last = record{Process: server.id}
		w.store(last) // the old identity must not outlive its process, however long the rest takes
	}

	limited, cancel := context.WithTimeout(ctx, interval)
	defer cancel()
	described, err := w.cfg.Attach.Describe(limited, w.described)
	if err != nil && !isNew {
		return // it may be busy
	}
	w.described = described
	var loaded preset.Description
	if len(described) > 0 {
		loaded = described[0]
	}

	next := record{Format: recordFormat, Process: server.id, Source: loaded.Source}
	keepsWeights := !isNew && server.id != (processID{}) && loaded.Source == last.Source
	switch {
	case loaded.Digest != "":
		next.Identity = ofStore(described)
	case keepsWeights && last.Format == recordFormat:
		next.Identity = slices.Clone(last.Identity)
	default:
		if !mayBeNew && server.id != (processID{}) {
			server = w.findProcess()
		}
		next.Identity = w.ofLoaded(ctx, server, loaded)
		if keepsWeights {
			next.Identity = withParts(last.Identity, next.Identity)
		}
	}
	if loaded.Digest == "" && len(next.Identity) == 1 {
		next.Identity[0].Version = *w.version.Load()
	}
	if ctx.Err() == nil {
		w.store(next)
	}
}

// withParts completes an identity in the first format by one that has been taken now. The files may have been
// replaced in between, so its weights stay.
func withParts(first, now weights.Identity) weights.Identity {
	if len(first) != 1 {
		return now
	}
	model := first[0]
	model.Parts = now.For("").Parts
	return weights.Identity{model}
}

// ofStore returns the identity of a server that has a store of models.
func ofStore(models []preset.Description) (id weights.Identity) {
	for _, model := range models[:min(len(models), weights.MaxModels)] {
		stored := weights.Model{
			Name:     input.Clean(model.Source, maxName),
			Reported: hash(model.Facts),
			Digest:   input.Clean(model.Digest, maxName),
		}
		if model.Blobs != "" {
			stored.Files = "blobs:" + hash(model.Blobs)
			parts := map[string]string{"system prompt": model.Prompt, "set of parameters": model.Parameters}
			if model.Template != "" {
				parts["template"] = model.Template
			}
			stored.Parts = weights.NewParts(parts)
		}
		id = append(id, stored)
	}
	return id
}

// ofLoaded returns the identity of a server that has loaded one model.
func (w *Watcher) ofLoaded(ctx context.Context, server process, loaded preset.Description) weights.Identity {
	server.Kind = w.cfg.Attach.Kind
	source, files := server.findFiles(loaded.Source)
	loadedBy := w.loadedBy(server, source)
	model := weights.Model{
		Name:     input.Clean(w.nameOf(server, source), maxName),
		Reported: hash(loaded.Facts),
	}
	if len(files) > 0 {
		var err error
		model.Files, err = fingerprint(ctx, server, files, loadedBy)
		if err != nil {
			w.cfg.Logger.Warn("cannot identify the model server's weights by their files, "+
				"so it may share requests with servers that have others", "error", err)
		}
	}
	if source != "" && server.reads(loaded.Source) {
		model.Parts = server.Parts(ctx, source, func(file string) bool { return !changedSince(file, loadedBy) })
	}
	model.Parts = model.Parts.And(w.ofWorkers(ctx))
	if source == "" || model.Files == "" && model.Reported == "" && model.Parts == "" {
		return nil
	}
	return weights.Identity{model}
}

// ofWorkers returns a part for the weights of each further rank.
func (w *Watcher) ofWorkers(ctx context.Context) weights.Parts {
	if w.cfg.Launcher == nil {
		return ""
	}
	ctx, cancel := context.WithTimeout(ctx, interval)
	defer cancel()
	parts := map[string]string{}
	for i, sum := range w.cfg.Launcher.WorkersWeights(ctx, w.cfg.Attach.Kind) {
		if sum != "" {
			parts[fmt.Sprintf("copy of the weights on rank %d", i+1)] = sum
		}
	}
	return weights.NewParts(parts)
}

// nameOf returns what the operator has called a server's weights. If the node's command leaves that
// to a script or a file, the command is the name: only hosts whose commands differ do so on purpose.
func (w *Watcher) nameOf(server process, source string) string {
	var command []string
	if w.cfg.Launcher != nil {
		_, command = w.cfg.Launcher.Launched()
	}
	written := strings.Join(slices.Concat(command, server.Environ), " ")
	if len(command) == 0 || strings.Contains(written, weights.Name(source, nil)) {
		return weights.Name(source, server.Command)
	}

	var words []string
	for _, word := range command {
		if !incidental.MatchString(word) {
			words = append(words, path.Base(word))
		}
	}
	return strings.Join(words, " ")
}

// findFiles returns the source of a server's model, and its files if they can be found. reported is the
// source that the server has named, or empty.
func (p process) findFiles(reported string) (source string, files []string) {
	if !p.reads(reported) {
		return reported, nil
	}
	if reported != "" {
		return reported, p.Files(reported)
	}
	for _, source := range weights.Sources(p.Command) {
		if files := p.Files(source); len(files) > 0 {
			return source, files
		}
	}

	// A directory of another layout is identified by its parts.
	return cmp.Or(append([]string{weights.Repository(p.Command)}, weights.ModelPaths(p.Command)...)...), nil
}

// reads reports whether the process itself reads the source that the server has named, if any. It may only
// forward to a server that has other files under the same path.
func (p process) reads(reported string) bool {
	command := strings.Join(p.Command, " ")
	isServer := reported == "" || engineCommand.MatchString(command) || strings.Contains(command, path.Base(reported))
	return p.HostPath != nil && isServer
}

// loadedBy returns the time after which a change to a source's files has not reached the server. That is
// its start, unless it may have downloaded them and has only just come up.
func (w *Watcher) loadedBy(server process, source string) time.Time {
	command := server.Command
	if w.cfg.Launcher != nil {
		_, command = w.cfg.Launcher.Launched() // a script may download, and then become the server
	}
	mustExist := slices.Contains(weights.Paths(command), path.Clean(source))
	loaded := time.Now()
	if mustExist || server.started.Before(w.opened) {
		loaded = server.started
	}
	return w.atStart.correct(loaded, server)
}

// fingerprint covers a model's files and the server's additions to it, unless they are newer than
// loadedBy.
func fingerprint(ctx context.Context, server process, files []string, loadedBy time.Time) (string, error) {
	sum, err := weights.Fingerprint(ctx, files)
	if err != nil {
		return "", err
	}
	for _, addition := range weights.Additions(server.Command) {
		more := server.Files(addition)
		part, err := weights.Fingerprint(ctx, more)
		if err != nil {
			return "", fmt.Errorf("%s: %w", addition, err)
		}
		method, _, _ := strings.Cut(sum, ":")
		sum = method + ":" + hash(sum+part)
		files = slices.Concat(files, more)
	}

	// This check comes last, so that it also finds a change during the reading.
	if slices.ContainsFunc(files, func(file string) bool { return changedSince(file, loadedBy) }) {
		return "", errReplaced
	}
	return sum, nil
}

// hash returns "" for "".
func hash(text string) string {
	if text == "" {
		return ""
	}
	return fmt.Sprintf("%.12x", sha256.Sum256([]byte(text)))
}
