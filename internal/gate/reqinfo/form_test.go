// SPDX-License-Identifier: Apache-2.0

package reqinfo

import (
	"bytes"
	"io"
	"math/rand/v2"
	"mime/multipart"
	"slices"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/gate/buffer"
)

const formType = "multipart/form-data; boundary=B"

func part(name, value string) string {
	return "--B\r\nContent-Disposition: form-data; name=\"" + name + "\"\r\n\r\n" + value + "\r\n"
}

const formEnd = "--B--\r\n"

// scanInSteps scans a body in pieces of one size, and returns the first error.
func scanInSteps(f *Fields, body string, step int) error {
	for piece := range slices.Chunk([]byte(body), step) {
		if err := f.Scan(piece); err != nil {
			return err
		}
	}
	return nil
}

func applyEdits(body string, edits []buffer.Edit) string {
	for _, edit := range slices.Backward(edits) {
		body = body[:edit.Start] + edit.Text + body[edit.End:]
	}
	return body
}

// modelsOf returns the model fields that mime/multipart finds, and whether the form is well formed.
// Other servers find more in a part with an unusual Content-Disposition, which does not count as such.
func modelsOf(body string) (models []string, valid bool) {
	form := multipart.NewReader(strings.NewReader(body), "B")
	for {
		field, err := form.NextRawPart()
		if err != nil {
			ended := err == io.EOF //nolint:errorlint // a wrapped one means a truncated form
			return models, ended && strings.Contains(body, "--B--")
		}
		value, err := io.ReadAll(field)
		if err != nil {
			return models, false
		}
		dispositions := field.Header["Content-Disposition"]
		switch {
		case field.FormName() == "model":
			models = append(models, string(value))
		case slices.ContainsFunc(dispositions, func(d string) bool { return dispositionNames(d, isModelName) }):
			return models, false
		}
	}
}

func FuzzForm_AgreesWithMultipart(f *testing.F) {
	for _, body := range []string{
		part("model", "a") + part("file", "x") + formEnd,
		"preamble\r\n" + part("file", "\r\n--Bx\r\n--B-x\n--B\r\n") + part("model", "a") + formEnd,
		part("file", "name=\"model\"\r\n\r\nb") + part("model", "") + part("model", "a") + formEnd,
		part("model", "a") + part("model", "b") + formEnd,
		part("file", "x") + formEnd + part("model", "a") + formEnd,
		strings.ReplaceAll(part("file", "x")+part("model", "a")+formEnd, "\r", ""),
		"--B \t\r\n\r\n--B\r\ncontent-disposition: FORM-DATA;\r\n name=model\r\n\r\na\r\n--B--",
		"--B\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + part("model", "a") + formEnd,
		// Lines of the preamble that only start like a boundary.
		strings.Replace(part("model", "a"), "--B", "--B\r", 1) + formEnd,
		strings.Replace(part("model", "a"), "--B", "--B x", 1) + "--B--x\r\n" + part("model", "b") + formEnd,
		"--B--\n" + part("model", "a") + formEnd,
		"--B x\n\n" + part("model", "a") + formEnd,
	} {
		if _, valid := modelsOf(body); !valid {
			f.Fatalf("the seed %q is malformed", body)
		}
		f.Add(body)
	}
	f.Fuzz(compareWithMultipart)
}

func compareWithMultipart(t *testing.T, body string) {
	t.Helper()
	models, valid := modelsOf(body)
	for _, step := range []int{1, 7, 1 << 20} {
		fields := NewFields(formType)
		if scanInSteps(fields, body, step) != nil || !valid || fields.IsObject() || len(body) > 2000 {
			continue
		}
		for len(models) > 1 && models[0] == "" {
			models = models[1:]
		}
		distinct := slices.Compact(slices.Clone(models))
		got, err := fields.Model()
		if len(distinct) > 1 {
			if err == nil {
				t.Fatalf("%q in steps of %d: the models %q gave %q", body, step, models, got)
			}
		} else if want := strings.Join(distinct, ""); got != want || err != nil {
			t.Fatalf("%q in steps of %d: got %q (%v), want %q", body, step, got, err, want)
		}
	}
}

// Changes to single bytes rarely leave a form well formed, so this test combines whole lines.
func TestForm_AgreesWithMultipartOnOddLines(t *testing.T) {
	const header = "Content-Disposition: form-data; name=model"
	lines := []string{"--B", "--B", "--B ", "--B x", "--Bx", "--B--", "--B-- ", "--B--x", header, header, "", "", "a"}
	endings := []string{"\r\n", "\r\n", "\r\n", "\n", "\n", "\r", ""}
	random := rand.New(rand.NewPCG(1, 2))
	for range 20_000 {
		var start strings.Builder
		for range random.IntN(8) {
			start.WriteString(lines[random.IntN(len(lines))])
			start.WriteString(endings[random.IntN(len(endings))])
		}
		rest := part("model", "b") + formEnd
		compareWithMultipart(t, start.String()+rest)
		compareWithMultipart(t, start.String()+strings.ReplaceAll(rest, "\r", ""))
	}
}

func TestForm_AcceptsLongPartHeaders(t *testing.T) {
	long := `"; filename="` + strings.Repeat("x", 500_000)
	body := part("file"+long, "x") + part("model"+long, "a") + formEnd
	for _, step := range []int{7, 1 << 20} {
		fields := NewFields(formType)
		if err := scanInSteps(fields, body, step); err != nil {
			t.Fatal(err)
		}
		if model, err := fields.Model(); model != "a" || err != nil {
			t.Errorf("steps of %d: got %q (%v)", step, model, err)
		}
	}
}

func TestForm_UsesBoundedMemory(t *testing.T) {
	fields := NewFields(formType)
	if err := scanInSteps(fields, part("model", strings.Repeat("x", 1<<20)), 1<<20); err != nil {
		t.Fatal(err)
	}
	if held := cap(fields.form.pending) + cap(fields.form.value); held > 64<<10 {
		t.Errorf("the scanner holds %d bytes", held)
	}

	// A model must not hide behind headers that the scanner gives up on.
	fields = NewFields(formType)
	_ = fields.Scan(append([]byte("--B\r\nX: "), bytes.Repeat([]byte("x"), 1<<20)...))
	if _, err := fields.Model(); err == nil {
		t.Error("endless headers are accepted")
	}
}

func TestEdits_ChangeOnlyTheModel(t *testing.T) {
	file := part("file", strings.Repeat("x", 20_000))
	for name, c := range map[string]struct{ contentType, body, renamed, moved string }{
		"model first": {
			contentType: formType,
			body:        part("model", "alias") + file + formEnd,
			renamed:     part("model", "m") + file + formEnd,
			moved:       part("model", "alias") + file + formEnd,
		},
		"model last": {
			contentType: formType,
			body:        "preamble\r\n" + file + part("model", "alias") + formEnd,
			renamed:     "preamble\r\n" + file + part("model", "m") + formEnd,
			moved:       "preamble\r\n" + part("model", "m") + file + formEnd,
		},
		"JSON": {
			body:    `{"input": {"model": "x"}, "model": "alias" }`,
			renamed: `{"input": {"model": "x"}, "model": "m" }`,
			moved:   `{"input": {"model": "x"}, "model": "alias" }`,
		},
	} {
		for _, step := range []int{1, 5000} {
			fields := NewFields(c.contentType)
			if err := scanInSteps(fields, c.body, step); err != nil {
				t.Fatal(err)
			}
			edits, err := fields.RenameEdits("m")
			if err != nil || applyEdits(c.body, edits) != c.renamed {
				t.Errorf("%s: the edits %v (%v) do not rename the model", name, edits, err)
			}
			if edits := fields.ModelFirstEdits("m"); applyEdits(c.body, edits) != c.moved {
				t.Errorf("%s: the edits %v do not put the model first", name, edits)
			}
		}
	}
}

func TestScan_RefusesWhatContradictsTheStart(t *testing.T) {
	rename := func(f *Fields) { _, _ = f.RenameEdits("m") }
	place := func(f *Fields) { new(Info).SetUpload(f) }
	formStart := part("model", "a") + part("file", "x")
	for name, c := range map[string]struct {
		contentType, start, rest string
		act                      func(*Fields)
	}{
		"another model":         {formType, formStart, part("model", "b") + formEnd, func(f *Fields) { f.LimitOtherModels(nil) }},
		"the alias again":       {formType, formStart, part("model", "a") + formEnd, rename},
		"the alias again, JSON": {"", `{"model":"a",`, `"model":"a"}`, rename},
		"a sequence":            {"", `{"inputs":[],`, `"parameters":{"sequence_id":1}}`, place},
		"a session":             {"", `{"text":"",`, `"session_params":{}}`, place},
	} {
		for _, step := range []int{1, 4, 1000} {
			if err := scanInSteps(NewFields(c.contentType), c.start+c.rest, step); err != nil {
				t.Errorf("%s is refused although the gate has not acted: %v", name, err)
			}
			fields := NewFields(c.contentType)
			_ = scanInSteps(fields, c.start, step)
			c.act(fields)
			if scanInSteps(fields, c.rest, step) == nil {
				t.Errorf("%s passes in steps of %d", name, step)
			}
		}
	}
}
