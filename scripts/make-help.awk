# SPDX-License-Identifier: Apache-2.0
# Lists the targets that have a "## description", in groups. The first pattern that matches decides.
function group(title, pattern) { titles[++groups] = title; patterns[groups] = "^(" pattern ")$" }
BEGIN {
  FS = ":.*## "
  group("Build and try", "help|build|demo|test")
  group("Check and generate", "fmt|lint.*|verify|breaking|compat|govulncheck|proto.*|docs|tidy")
  group("Release", "test-release|version|golden|dist|release|image|cross|check-release")
  group("Test deployments", "test-(production.*|containers|install|chart|kubernetes)|site-drill")
  group("Test with real servers and clients", "test-(ollama|llamacpp|triton|vllm|sglang|clients|agents|applications)")
  group("Inject faults", "chaos.*|soak.*|fuzz")
  group("Benchmarks", "bench.*")
  group("Other tests", ".*")
}
/^[a-z-]+:.*## / {
  for (i = 1; $1 !~ patterns[i]; i++) continue
  lines[i] = lines[i] sprintf("  %-22s %s\n", $1, $2)
}
END { for (i = 1; i <= groups; i++) printf "%s%s\n%s", (i > 1 ? "\n" : ""), titles[i], lines[i] }
