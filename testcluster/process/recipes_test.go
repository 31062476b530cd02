// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"bufio"
	"cmp"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/hastate/hastate/internal/testutil/gguf"
	"github.com/hastate/hastate/internal/testutil/memdir"
)

var litellmDir = flag.String("litellm", "", "Python environment with LiteLLM, for TestRecipes")

// recipeBlock matches a code block, and the name of a file if "as `NAME`:" comes before it.
var recipeBlock = regexp.MustCompile("(?ms)(?:as `([^`\n]+)`:\n\n)?^```(\\w+)\n(.*?)^```$")

// recipe is what a page of the manual tells its reader to do.
type recipe struct {
	// script saves the page's files and runs its commands.
	script string
	// output has the lines of its text blocks, in which an ellipsis stands for any text.
	output []string
}

func parseRecipe(t *testing.T, page string) recipe {
	t.Helper()
	var r recipe
	for _, block := range recipeBlock.FindAllStringSubmatch(page, -1) {
		file, language, text := block[1], block[2], block[3]
		switch {
		case file != "":
			r.script += fmt.Sprintf("mkdir -p %s\ncat >%s <<'EOF'\n%sEOF\n", filepath.Dir(file), file, text)
		case language == "sh":
			r.script += text
		case language == "text":
			r.output = append(r.output, strings.Split(strings.TrimSpace(text), "\n")...)
		default:
			t.Fatalf("this block is no file, command or output:\n%s", text)
		}
	}
	if len(r.output) == 0 {
		t.Fatal("the page shows no output")
	}
	return r
}

// check fails the test unless the page's output was printed, in its order.
func (r recipe) check(t *testing.T, printed string) {
	t.Helper()
	t.Log(printed)
	for _, line := range r.output {
		pattern := regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(line), "…", ".*?"))
		found := pattern.FindStringIndex(printed)
		if found == nil {
			t.Fatalf("the commands did not print %q", line)
		}
		printed = printed[found[1]:]
	}
}

// TestRecipes follows each page in docs/recipes on hosts with systemd and ssh.
func TestRecipes(t *testing.T) {
	const noPackage = ""
	forEachRecipe(t, noPackage, func(s *site, name string, r recipe) {
		script := read(s.t, "testdata/reader.sh") + r.script
		// Some pages promise more than their commands show.
		if checks, err := os.ReadFile("testdata/recipes/" + name + ".sh"); err == nil {
			script += read(s.t, "testdata/recipes/lose_host.sh") + string(checks)
		}
		r.check(s.t, s.follow(script))
	})
}

// TestRecipesUpgrade follows each page with the last release, up to its application gate. It then
// upgrades that fleet under load. The only edits are the changelog's.
func TestRecipesUpgrade(t *testing.T) {
	chat := func(model string) string {
		return `/v1/chat/completions '{"model": "` + model +
			`", "max_tokens": 20, "messages": [{"role": "user", "content": "Hello"}]}'`
	}
	requests := map[string]string{
		"more-models-than-gpus":  chat("qwen3"),
		"one-model-across-hosts": chat("big"),
		"python-model":           `/predict '{"input": 21}'`,
		"stateful-go-server":     "/notes/ann text=one",
		"stateful-python-server": "'/notes/ann?text=one' {}",
	}
	// The last release's pages lack the lines that begin with these.
	upgradeEdits := map[string]string{
		"one-model-across-hosts": "    trusted_network:",
		"stateful-go-server":     "backup_to:",
		"stateful-python-server": "backup_to:",
	}
	forEachRecipe(t, *previousPackage, func(s *site, name string, r recipe) {
		if name == "langgraph-agent" {
			s.t.Skip("the last release has no turns")
		}
		const startGate = "hanode gate prod/app-gate\n"
		install, _, _ := strings.Cut(r.script, startGate)
		install = strings.ReplaceAll(install, "hastate_*_linux_amd64.deb", "/srv/first.deb")
		edit := ""
		if line := upgradeEdits[name]; line != "" {
			added := regexp.MustCompile("(?m)^" + line + ".*\n")
			whole := strings.SplitAfter(install, "fleet.yaml <<'EOF'\n")[1]
			whole, _, _ = strings.Cut(whole, "EOF\n")
			edit = "cat >prod/fleet.yaml <<'EOF'\n" + whole + "EOF\n"
			install = added.ReplaceAllString(install, "")
		}
		script := read(s.t, "testdata/reader.sh") + read(s.t, "testdata/recipes/upgrade_under_load.sh") +
			install + startGate + edit + "upgrade_under_load " + cmp.Or(requests[name], chat("chat"))
		recipe{output: []string{"no request of … failed"}}.check(s.t, s.follow(script))
	})
}

// forEachRecipe runs a test for each page, on hosts that have its prerequisites and the package deb.
func forEachRecipe(t *testing.T, deb string, test func(s *site, name string, r recipe)) {
	t.Helper()
	if *hostImage == "" || *whisperServerPath == "" {
		t.Skip("it needs root, the hosts' image and real servers: use make test-recipes")
	}
	pages, _ := filepath.Glob("../../docs/recipes/*.md")
	if len(pages) == 0 {
		t.Fatal("there are no recipes")
	}
	binds := recipePrerequisites(t)
	ownBinds := map[string]func(*testing.T) []string{
		"litellm":               litellmPrerequisites,
		"more-models-than-gpus": ollamaPrerequisites,
		"langgraph-agent": func(t *testing.T) []string {
			return []string{pythonPrefix(t) + ":/opt/venv", pythonSource(t) + "/hastate:/opt/agent/hastate"}
		},
		"stateful-python-server": func(t *testing.T) []string {
			return []string{
				pythonPrefix(t) + ":/opt/venv", pythonSource(t) + "/hastate:/opt/notes/v1/hastate",
				pythonSource(t) + "/hastate:/opt/notes/v2/hastate",
			}
		},
		"one-model-across-hosts": func(t *testing.T) []string {
			return []string{fakeVLLM(t) + ":/opt/vllm/bin/vllm", readableDir(t) + ":/srv/big"}
		},
	}

	for _, page := range pages {
		name := strings.TrimSuffix(filepath.Base(page), ".md")
		t.Run(name, func(t *testing.T) {
			binds := binds
			if own := ownBinds[name]; own != nil {
				binds = own(t)
			}
			r := parseRecipe(t, read(t, page))
			hosts := []int{1, 2, 3}
			if strings.Contains(r.script, "10.0.0.4") {
				hosts = append(hosts, 4)
			}
			s := newSite(t, deb, hosts, binds...)
			for _, host := range hosts {
				s.on(host, "systemctl set-environment LLAMA_ARG_THREADS=1")
				s.on(host, "mkdir -p /mnt/backups/notes /mnt/backups/agent")
			}
			s.on(operatorHost, "ln -s /srv/notes /srv/speech.wav .")
			test(s, name, r)
		})
	}
}

// follow runs a script as the operator, and returns its output. If that has a line "power off
// 10.0.0.N", it cuts that host's power at once.
func (s *site) follow(script string) string {
	// A recipe runs apply up to four times.
	ctx, cancel := context.WithTimeout(s.t.Context(), 4*siteTimeout)
	defer cancel()
	cmd := s.rig(ctx, "op", strconv.Itoa(operatorHost), script)
	output, err := cmd.StdoutPipe()
	cmd.Stderr = cmd.Stdout
	if err := cmp.Or(err, cmd.Start()); err != nil {
		s.t.Fatal(err)
	}
	// After a timeout, the script's children may keep the pipe open.
	context.AfterFunc(ctx, func() { _ = output.Close() })

	var printed strings.Builder
	lines := bufio.NewScanner(output)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		fmt.Fprintln(&printed, lines.Text())
		var host int
		if _, err := fmt.Sscanf(lines.Text(), "power off 10.0.0.%d", &host); err == nil {
			s.powerOff(host)
		}
	}
	if err := cmp.Or(cmd.Wait(), lines.Err()); err != nil {
		s.t.Fatalf("%v:\n%s", err, &printed)
	}
	return printed.String()
}

// shareFile writes a file that any user of the hosts can read and run, and returns its path.
func shareFile(t *testing.T, dir, name string, content []byte) string {
	path := filepath.Join(dir, name)
	if err := cmp.Or(os.WriteFile(path, content, 0o755), os.Chmod(path, 0o755)); err != nil {
		t.Fatal(err)
	}
	return path
}

// recipePrerequisites returns the mounts of the programs and models that most recipes ask for.
func recipePrerequisites(t *testing.T) []string {
	dir := readableDir(t)
	write := func(name string, content []byte) string { return shareFile(t, dir, name, content) }
	chat := write("chat.gguf", gguf.Scripted())
	// These flags keep a transcription to about a second on one core.
	whisper := write("whisper-server", []byte("#!/bin/sh\n"+
		`exec /opt/whisper/bin/whisper-server --threads 1 --audio-ctx 256 --no-fallback --no-flash-attn "$@"`))
	runScript(t, `go build -o "$OUT" ../../examples/notes`, "-eu", "OUT="+dir)

	return []string{
		prefixOf(t, *llamaServerPath) + ":/opt/llama.cpp",
		prefixOf(t, *whisperServerPath) + ":/opt/whisper",
		whisper + ":/opt/whisper.cpp/bin/whisper-server",
		pythonPrefix(t) + ":/opt/venv",
		chat + ":/srv/model.gguf",
		chat + ":/srv/code.gguf",
		chat + ":/srv/chat/v1.gguf",
		write("v2.gguf", gguf.Tiny(2)) + ":/srv/chat/v2.gguf",
		write("embed.gguf", gguf.Encoder(1)) + ":/srv/embed.gguf",
		*speechDir + "/model.bin:/srv/whisper.bin",
		*speechDir + "/speech.wav:/srv/speech.wav",
		dir + "/notes:/srv/notes",
	}
}

// litellmPrerequisites returns the mounts of LiteLLM, llama.cpp and a model whose responses take seconds.
func litellmPrerequisites(t *testing.T) []string {
	dir := readableDir(t)
	// The variables keep it from downloading its tables.
	program := "#!/bin/sh\n" +
		"export LITELLM_LOCAL_MODEL_COST_MAP=True LITELLM_LOCAL_ANTHROPIC_BETA_HEADERS=True\n" +
		`exec /opt/litellm/bin/python /opt/litellm/bin/litellm "$@"`
	return []string{
		prefixOf(t, *llamaServerPath) + ":/opt/llama.cpp",
		*litellmDir + ":/opt/litellm",
		shareFile(t, dir, "litellm", []byte(program)) + ":/usr/local/bin/litellm",
		shareFile(t, dir, "model.gguf", gguf.Small(1)) + ":/srv/model.gguf",
	}
}

// ollamaPrerequisites returns the mounts of Ollama, and of the models that it seems to download.
func ollamaPrerequisites(t *testing.T) []string {
	dir := readableDir(t)
	for seed, model := range []string{"qwen3", "gemma3", "llama3.2"} {
		shareFile(t, dir, model+".gguf", gguf.Small(uint64(seed)))
		shareFile(t, dir, model, fmt.Appendf(nil, "FROM %s.gguf\nPARAMETER num_thread 1\nTEMPLATE \"\"\"%s\"\"\"\n",
			model, gguf.ScriptedOllamaTemplate))
	}
	program := "#!/bin/sh\n" +
		`[ "$1" != pull ] || set -- create "$2" --file "/srv/registry/$2"` + "\n" +
		`OLLAMA_NO_CLOUD=1 exec /opt/ollama/bin/ollama "$@"`
	return []string{
		prefixOf(t, *ollamaPath) + ":/opt/ollama",
		shareFile(t, dir, "ollama", []byte(program)) + ":/usr/local/bin/ollama",
		dir + ":/srv/registry",
	}
}

// pythonPrefix returns the directory of a Python environment with FastAPI and uvicorn.
func pythonPrefix(t *testing.T) string {
	lines := strings.Split(strings.TrimSpace(runScript(t, "../../python/scripts/environment.sh", "-eu")), "\n")
	return filepath.Dir(filepath.Dir(lines[len(lines)-1]))
}

// TestTryIt_Python and TestTryIt_Go follow the pages that run a recipe's program on one machine.
func TestTryIt_Python(t *testing.T) {
	r := parseRecipe(t, manualSection(t, "model-servers.md", "Your own server"))
	r.check(t, followLocally(t, memdir.New(t), `PATH=$PATH:$VENV/bin`+"\n"+r.script, "VENV="+pythonPrefix(t)))
}

// TestTryIt_PythonServer also freezes the primary, which must not write or respond when it wakes.
func TestTryIt_PythonServer(t *testing.T) {
	r := parseRecipe(t, manualSection(t, "python.md", "Try it"))
	r.output = append(r.output, `["one","two","three","four"]`, "the frozen primary has not written")
	script := "PATH=$PATH:$VENV/bin\n" + r.script + read(t, "testdata/freeze_notes.sh")
	r.check(t, followLocally(t, memdir.New(t), script, "VENV="+pythonPrefix(t), "PYTHONPATH="+pythonSource(t)))
}

// pythonSource returns the directory that has the package hastate.
func pythonSource(t *testing.T) string {
	dir, err := filepath.Abs("../../python/src")
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestTryIt_Go(t *testing.T) {
	r := parseRecipe(t, manualSection(t, "go.md", "Try it"))
	dir := t.TempDir()

	// Only the build may need the network.
	const lastStep = "go build\n"
	build, rest, _ := strings.Cut(r.script, lastStep)
	build = strings.ReplaceAll(build, "/PATH/TO/hastate", `"$OLDPWD"`)
	runScript(t, "cd ../..\ncd \"$DIR\"\n"+build+lastStep, "-eu", "DIR="+dir)

	r.check(t, followLocally(t, dir, rest))
}

// TestTryIt_Rehearsal changes the first recipe as "Rehearse on one machine" in production.md says.
func TestTryIt_Rehearsal(t *testing.T) {
	llama := prefixOf(t, *llamaServerPath)
	dir := memdir.New(t)
	if err := os.WriteFile(filepath.Join(dir, "model.gguf"), gguf.Scripted(), 0o600); err != nil {
		t.Fatal(err)
	}
	r := parseRecipe(t, strings.NewReplacer(
		"10.0.0.", "127.0.0.",
		"/opt/llama.cpp", llama,
		"/srv", dir,
		"hactl apply", "# hactl apply",
		"hanode gate prod/app-gate", "hactl up --dir prod",
	).Replace(read(t, "../../docs/recipes/two-gpu-hosts.md")))
	r.check(t, followLocally(t, dir, r.script, "LLAMA_ARG_THREADS=1"))
}

// followLocally runs a page's script in dir. The pages use fixed ports, so it gets its own network.
func followLocally(t *testing.T, dir, script string, env ...string) string {
	t.Helper()
	// The long lease of wan keeps a busy machine from causing a failover.
	script = strings.Replace(script, "\nmodels:\n", "\nprofile: wan\nmodels:\n", 1)
	env = append(env,
		"SCRIPT="+read(t, "testdata/reader.sh")+script,
		"DIR="+dir,
		"XDG_CONFIG_HOME="+dir,
		"TMPDIR="+memdir.New(t),
		"PATH="+filepath.Dir(hactlPath)+":"+os.Getenv("PATH"))
	return runScript(t, `exec ../scripted/isolated.sh env -C "$DIR" -u SCRIPT bash -ec "$SCRIPT"`, "-eu", env...)
}

// TestTryIt_LangGraph rehearses the recipe on one machine.
func TestTryIt_LangGraph(t *testing.T) {
	dir := memdir.New(t)
	r := parseRecipe(t, strings.NewReplacer(
		"10.0.0.", "127.0.0.",
		"/opt/venv", pythonPrefix(t),
		"/opt/agent", dir,
		"/mnt/backups/agent", "none",
		"  scp ", "  : ",
		"  ssh ", "  : ",
		"hactl apply", "# hactl apply",
		"hanode gate prod/app-gate", "hactl up --dir prod",
	).Replace(read(t, "../../docs/recipes/langgraph-agent.md")))
	r.check(t, followLocally(t, dir, r.script, "PYTHONPATH="+pythonSource(t)))
}

func TestTryIt_FirstCluster(t *testing.T) {
	r := parseRecipe(t, read(t, "../../docs/first-cluster.md"))
	dir := memdir.New(t)

	// Only the installation needs the network.
	const lastStep = "@grpc/proto-loader\n"
	install, rest, _ := strings.Cut(r.script, lastStep)
	install = strings.ReplaceAll(install, "/PATH/TO/hastate", `"$OLDPWD"`)
	runScript(t, "cd ../..\ncd \"$DIR\"\n"+install+lastStep, "-eu", "DIR="+dir)

	// The long lease of wan keeps a busy machine from causing a failover.
	rest = "trap 'kill $(jobs -p) 2>/dev/null || true' EXIT\n" + strings.Replace(
		rest,
		" run ",
		" run --profile wan ",
		1,
	)
	r.check(t, runScript(t, `exec ../scripted/isolated.sh env -C "$DIR" -u SCRIPT bash -ec "$SCRIPT"`, "-eu",
		"SCRIPT="+rest, "DIR="+dir, "PATH="+filepath.Dir(hactlPath)+":"+os.Getenv("PATH")))
}
