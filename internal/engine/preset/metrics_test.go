// SPDX-License-Identifier: Apache-2.0

package preset

import (
	"fmt"
	"math"
	"strings"
	"testing"
)

// FuzzReadMetrics writes a metric as the format's description says, amid anything, and reads it
// back.
func FuzzReadMetrics(f *testing.F) {
	f.Add("llama", 5.0, "# HELP x y\n", "z 1\n")
	f.Add(`a "quoted" } \ name`+"\n", math.Inf(1), "", "x{y=\"}\"} 1 1766076192000\n")
	f.Add("", math.NaN(), "<html>", "steps_total{")
	f.Fuzz(func(t *testing.T, label string, value float64, before, after string) {
		escaped := strings.NewReplacer("\\", `\\`, "\n", `\n`, `"`, `\"`).Replace(label)
		sample := fmt.Sprintf("steps_total{model=%c%s%c,other=\"\"} %v", '"', escaped, '"', value)
		want := []series{{name: "steps_total"}}
		if err := readMetrics(strings.NewReader(sample), want); err != nil && len(sample) < maxLine {
			t.Fatalf("%s: %v", sample, err)
		}
		if len(sample) < maxLine && !math.IsNaN(value) && (want[0].sum != value || !want[0].found) {
			t.Fatalf("%s: got %+v", sample, want)
		}
		// Whatever is around it: an error, or it is found.
		want = []series{{name: "none"}, {name: "steps_total"}}
		page := before + "\n" + sample + "\n" + after
		if err := readMetrics(strings.NewReader(page), want); err == nil && !math.IsNaN(value) && !want[1].found {
			t.Fatalf("%q: got %+v", page, want)
		}
		_, _ = want[1].count(), want[1].count32()
	})
}

func TestCount(t *testing.T) {
	for sum, want := range map[float64]uint64{
		-1:           0,
		0:            0,
		1.9:          1,
		1e30:         math.MaxInt64,
		math.Inf(1):  math.MaxInt64,
		math.Inf(-1): 0,
	} {
		if got := (series{sum: sum}).count(); got != want {
			t.Errorf("%v: got %d, want %d", sum, got, want)
		}
	}
}

// page is a page as a busy server has it: thousands of series, three of which matter.
func page(series int) string {
	var b strings.Builder
	for i := range series {
		fmt.Fprintf(
			&b,
			"vllm:request_latency_seconds_bucket{engine=\"0\",le=\"%d.0\",model_name=\"meta-llama/Llama-3.1-8B-Instruct\"} %d.0\n",
			i,
			i*7,
		)
	}
	return b.String() + vllmMetrics
}

func BenchmarkReadMetrics(b *testing.B) {
	text := page(20_000)
	b.SetBytes(int64(len(text)))
	b.ReportAllocs()
	for b.Loop() {
		want := []series{
			{name: "vllm:iteration_tokens_total_count"},
			{name: "vllm:num_requests_running"},
			{name: "vllm:num_requests_waiting"},
		}
		if err := readMetrics(strings.NewReader(text), want); err != nil || want[0].sum != 1500 {
			b.Fatal(err, want)
		}
	}
}

func TestReadMetrics_PageAsJSONString(t *testing.T) {
	want := []series{{name: "llamacpp:n_decode_total"}}
	err := readMetrics(strings.NewReader(`"# TYPE llamacpp:n_decode_total counter\nllamacpp:n_decode_total 7\n"`), want)
	if err != nil || want[0].sum != 7 {
		t.Errorf("%+v, %v", want, err)
	}
}
