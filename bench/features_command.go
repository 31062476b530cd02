// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/hastate/hastate/bench/features"
)

const featuresVerb = "features"

// runFeatures is main of the verb features. It prints each measurement, and then a table in Markdown.
func runFeatures(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	options, err := parseFeatures(args, stderr)
	if code, ended := refused("bench "+featuresVerb, err, stderr); ended {
		return code
	}
	results, err := features.Run(ctx, options)
	if err = errors.Join(err, features.Table(stdout, results)); err != nil {
		_, _ = fmt.Fprintf(stderr, "bench %s: %v\n", featuresVerb, err)
		return 1
	}
	return 0
}

func parseFeatures(args []string, stderr io.Writer) (features.Options, error) {
	o := features.Options{Progress: stderr}
	fs := newFlags("bench "+featuresVerb, stderr)
	sizes := fs.String("sizes", "small,large,tenfold", "sizes of the inputs; each gets a new fleet")
	parts := fs.String("parts", strings.Join(features.PartNames(), ","), "groups of features to measure")
	fs.StringVar(&o.Bin, "bin", "bin", "directory with hanode and hactl")
	fs.StringVar(&o.Python, "python", "python3", "a Python that has hastate, LangGraph, FastAPI and uvicorn")
	fs.StringVar(&o.Dir, "dir", "", "directory for the data (default: that for temporary files)")
	if err := fs.Parse(args); err != nil {
		return o, err
	}
	if fs.NArg() > 0 {
		return o, errors.New("give only flags")
	}

	for name := range strings.SplitSeq(*sizes, ",") {
		i := slices.IndexFunc(features.Sizes, func(s features.Size) bool { return s.Name == name })
		if i < 0 {
			return o, fmt.Errorf("size %q: use small, large or tenfold", name)
		}
		o.Sizes = append(o.Sizes, features.Sizes[i])
	}
	o.Parts = strings.Split(*parts, ",")
	for _, name := range o.Parts {
		if !slices.Contains(features.PartNames(), name) {
			return o, fmt.Errorf("part %q: use %s", name, strings.Join(features.PartNames(), ", "))
		}
	}
	return o, nil
}
