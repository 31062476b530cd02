// SPDX-License-Identifier: Apache-2.0

// Package kinds is the table of the kinds of model server: the facts that the gate, the node and
// 'hactl init' need about each.
//
// A new kind is one row here and one file in internal/engine/preset, which has the calls that check and
// control the server. A test there fails if either is missing. Other packages read a row's fields
// instead of comparing its name.
package kinds

import (
	"net/url"
	"slices"
	"strings"

	"github.com/hastate/hastate/internal/base/input"
)

// Kind is what is known about one kind of server. The zero value of each field assumes the least.
type Kind struct {
	// Name is the name of the preset.
	Name string
	// Generic is set if the kind may front anything, such as a scheduler. The others are inference
	// servers, which act only on request and can therefore be fenced at the gate.
	Generic bool
	// TextEngine is set if the server is known to do nothing with a prompt but generate text. Only
	// such a server gets copies of clients' requests.
	TextEngine bool
	// OpenAI is set if the server has the OpenAI API at /v1.
	OpenAI bool
	// Owners are the values of owned_by in GET /v1/models that identify the server.
	Owners []string
	// LocalHostOnly is set if the server, on loopback, responds with 403 to a Host header that is
	// not a local name.
	LocalHostOnly bool
	// NoActingTools is set if the server never runs a tool with side effects, such as mcp, in the
	// Responses API.
	NoActingTools bool
	// WebPage is set if the server has a chat page that it serves without a key.
	WebPage bool
	// LoadsAnyModel is set if the server runs whichever model a request names, from a directory that
	// it may share with other servers.
	LoadsAnyModel bool
	// NamesItsModel is set if the server chooses its model's name, and may refuse any other.
	NamesItsModel bool
	// UsageOnRequest is set if its chat and completion streams count tokens only with
	// stream_options.include_usage.
	UsageOnRequest bool
	// PagedCache is set if its prompt cache evicts single blocks. In any other, a small request may
	// take the place of a whole conversation.
	PagedCache bool
	// HidesSleep is set if the server does not report that it is asleep.
	HidesSleep bool

	GRPC         GRPCPort
	Capacity     Capacity
	Priority     Priority
	HiddenAborts HiddenAborts
	// StoresNothing is set if the server ignores "store" in Responses requests.
	StoresNothing bool
	// StoreVariable turns the server's response store on. The server names it in an error while the
	// store is off.
	StoreVariable string

	Init Init
}

// Init is what 'hactl init' needs to configure a server and to check its command.
type Init struct {
	// ProbePath is where a drill sends its requests.
	ProbePath string
	// MetricsFlag enables the counters for hang detection.
	MetricsFlag string
	// LoopbackSettings are the flags or variables that close the ports which are public by default.
	LoopbackSettings []string
	// Program takes those flags, and the ones in Ports, if the server has no Launchers.
	Program string
	// AbortFlag makes aborted responses visible. It is added, with its value, to a command that has
	// one of Launchers. Every version in use must take a flag that is added, because init cannot
	// tell which one the hosts have.
	AbortFlag []string
	// Launchers are the words after which all arguments go to the server.
	Launchers []string
	// NameFlags set the name under which the server has its model. The first is added like
	// AbortFlag.
	NameFlags []string
	// NotInName are the characters that the server refuses in that name.
	NotInName string
	// RouterFlags make the server serve several models, each under its own name.
	RouterFlags []string
	// RendezvousFlag moves the further ports that the server derives from its own for DP attention.
	RendezvousFlag string
	// Ranks is set if the server can run across hosts.
	Ranks RankSettings
	// Vulkan is set if the server may find GPUs that CUDA_VISIBLE_DEVICES does not hide.
	Vulkan bool
	// CacheDir is where the server's image keeps what makes a second start faster.
	CacheDir string
	// CacheVariable overrides CacheDir if it is set.
	CacheVariable string
	// ImagePort is the port of the server's image, if that is not the preset's.
	ImagePort string
	// MemoryFlag limits a server that by default takes most of a GPU's memory.
	MemoryFlag string
	// SleepNeeds are the flags and variables with which the server can be put to sleep.
	SleepNeeds []string
	// Image is part of the name of the container images that count as Launchers.
	Image string
	// AddressVariable sets the listen address of a server that has no flags for it.
	AddressVariable string
	// BlindCanary is set if only a canary request can detect a hang.
	BlindCanary bool
	// NeedsModel is set if the server keeps no model loaded unless it is told which.
	NeedsModel bool
	// CustomRoutes is set if applications choose their own paths.
	CustomRoutes bool
	// Ports is set if the server has separate ports for HTTP, gRPC and metrics.
	Ports PortSettings
}

// RankSettings tell each host of a server across hosts its part.
type RankSettings struct {
	// Flags are pairs of a flag and its value, with the placeholders of a fleet file.
	Flags []string
	// RankFlag is the one of them that differs between the hosts.
	RankFlag string
	// HeadFlag is the one with the address of rank 0.
	HeadFlag string
	// WorkerFlags are for all ranks but the first.
	WorkerFlags []string
	// AddressVariable sets the address at which the other ranks reach one.
	AddressVariable string
	// HeadOnlyFlag is a count that must be 0 on a worker.
	HeadOnlyFlag string
	// DataParallelPortFlag moves a fixed port on which the head listens with data parallelism.
	DataParallelPortFlag string
	// UnfitLauncher is one of Launchers that cannot start a worker.
	UnfitLauncher string
}

// PortSettings names the flags or variables that move a server's ports. That for gRPC is in
// GRPCPort.
type PortSettings struct {
	HTTP    string
	Metrics string
	// DefaultMetrics is the port that Metrics changes.
	DefaultMetrics string
}

const (
	chatPath     = "/v1/chat/completions"
	oipReadyPath = "/v2/health/ready"
)

// table is in the order in which kinds are listed and detected: a server comes before the protocol
// that it speaks.
var table = []Kind{
	{
		Name:           "vllm",
		TextEngine:     true,
		PagedCache:     true,
		OpenAI:         true,
		UsageOnRequest: true,
		Owners:         []string{"vllm", "vllm-frontend-rs"},
		HiddenAborts:   vllmAborts,
		StoreVariable:  "VLLM_ENABLE_RESPONSES_API_STORE",
		Capacity:       vllmCapacity,
		Priority:       vllmPriority,
		Init: Init{
			ProbePath:        chatPath,
			LoopbackSettings: []string{"--host"},
			Launchers:        []string{"vllm serve", "vllm.entrypoints.openai.api_server"},
			NameFlags:        []string{"--served-model-name"},
			Image:            "vllm-openai",
			MemoryFlag:       "--gpu-memory-utilization",
			SleepNeeds:       []string{"--enable-sleep-mode", "VLLM_SERVER_DEV_MODE=1"},
			CacheDir:         "/root/.cache/vllm",
			CacheVariable:    "VLLM_CACHE_ROOT",
			Ranks: RankSettings{
				Flags: []string{
					"--distributed-executor-backend", "mp", "--nnodes", "{ranks}", "--node-rank", "{rank}",
					"--master-addr", "{head}", "--master-port", "{head_port}",
				},
				RankFlag: "--node-rank", WorkerFlags: []string{"--headless"}, AddressVariable: "VLLM_HOST_IP",
				HeadFlag: "--master-addr", HeadOnlyFlag: "--api-server-count",
				DataParallelPortFlag: "--data-parallel-rpc-port",
				UnfitLauncher:        "vllm.entrypoints.openai.api_server",
			},
		},
	},
	{
		Name:           "sglang",
		TextEngine:     true,
		PagedCache:     true,
		OpenAI:         true,
		UsageOnRequest: true,
		Owners:         []string{"sglang"},
		HidesSleep:     true,
		HiddenAborts:   sglangAborts,
		Capacity:       sglangCapacity,
		Priority:       sglangPriority,
		Init: Init{
			ProbePath: chatPath, MetricsFlag: "--enable-metrics",
			Launchers: []string{"sglang serve", "sglang.launch_server"}, AbortFlag: []string{"--enable-metrics"},
			NameFlags: []string{"--served-model-name"}, NotInName: ":", MemoryFlag: "--mem-fraction-static",
			SleepNeeds:     []string{"--enable-memory-saver", "--enable-weights-cpu-backup", "--admin-api-key"},
			RendezvousFlag: "--dist-init-addr", CacheDir: "/root/.cache", CacheVariable: "SGLANG_CACHE_DIR",
			Ranks: RankSettings{
				Flags: []string{
					"--nnodes",
					"{ranks}",
					"--node-rank",
					"{rank}",
					"--dist-init-addr",
					"{head}:{head_port}",
				},
				RankFlag:        "--node-rank",
				AddressVariable: "SGLANG_HOST_IP",
				HeadFlag:        "--dist-init-addr",
			},
		},
	},
	{
		Name: "triton", GRPC: GRPCPort{Port: "8001", HTTPPort: "8000", Flag: "--grpc-port"},
		Init: Init{
			ProbePath: oipReadyPath,
			// The metrics follow --http-address.
			LoopbackSettings: []string{"--http-address", "--grpc-address"},
			Program:          "tritonserver",
			Ports: PortSettings{
				HTTP:           "--http-port",
				Metrics:        "--metrics-port",
				DefaultMetrics: "8002",
			},
		},
	},
	{
		Name:           "tgi",
		TextEngine:     true,
		PagedCache:     true,
		OpenAI:         true,
		UsageOnRequest: true,
		Capacity:       Capacity{Paths: []string{"/info"}, Read: field("max_concurrent_requests")},
		Init: Init{
			ProbePath:        chatPath,
			LoopbackSettings: []string{"--hostname"},
			Program:          "text-generation-launcher",
			ImagePort:        "80",
			CacheDir:         "/data",
			CacheVariable:    "HF_HOME",
		},
	},
	{
		Name:          "llamacpp",
		TextEngine:    true,
		OpenAI:        true,
		Owners:        []string{"llamacpp"},
		StoresNothing: true,
		NoActingTools: true,
		WebPage:       true,
		Capacity:      Capacity{Paths: []string{"/props"}, Read: field("total_slots"), Fixed: true},
		Init: Init{
			ProbePath:   chatPath,
			MetricsFlag: "--metrics",
			Launchers:   []string{"llama-server"},
			Vulkan:      true,
			NameFlags:   []string{"--alias", "-a"},
			RouterFlags: []string{"--models-dir", "--models-preset"},
			Image:       "llama.cpp:server",
		},
	},
	{
		Name:           "ollama",
		TextEngine:     true,
		OpenAI:         true,
		UsageOnRequest: true,
		Owners:         []string{"library"},
		StoresNothing:  true,
		NoActingTools:  true,
		LocalHostOnly:  true,
		LoadsAnyModel:  true,
		Init: Init{
			ProbePath: chatPath, BlindCanary: true, NeedsModel: true, AddressVariable: "OLLAMA_HOST", Vulkan: true,
			CacheDir: "/root/.ollama/models", CacheVariable: "OLLAMA_MODELS",
		},
	},
	{
		Name: "mlserver",
		GRPC: GRPCPort{Port: "8081", HTTPPort: "8080", Flag: "MLSERVER_GRPC_PORT"},
		Init: Init{
			ProbePath:        oipReadyPath,
			LoopbackSettings: []string{"MLSERVER_HOST"},
			Ports: PortSettings{
				HTTP:           "MLSERVER_HTTP_PORT",
				Metrics:        "MLSERVER_METRICS_PORT",
				DefaultMetrics: "8082",
			},
		},
	},
	{Name: "torchserve", GRPC: GRPCPort{Port: "7070", HTTPPort: "8080"}, Init: Init{ProbePath: "/ping"}},
	{Name: "rayserve", Init: Init{ProbePath: "/-/healthz", CustomRoutes: true}},
	{Name: "oip", Init: Init{ProbePath: oipReadyPath, BlindCanary: true}},
	{Name: "openai", OpenAI: true, NamesItsModel: true, Init: Init{ProbePath: chatPath, BlindCanary: true}},
	{Name: "grpc-health", Generic: true},
	{Name: "http", Generic: true},
	{Name: "tcp", Generic: true},
}

// All returns every row.
func All() []Kind { return slices.Clone(table) }

// ParseName returns the name of the kind that a user has written. Case does not matter, and
// llama.cpp may go by its own name.
func ParseName(text string) string {
	name := input.Keyword(text)
	if name == "llama.cpp" {
		return "llamacpp"
	}
	return name
}

// Of returns the row of a preset. Any other name, such as that of the gRPC adapter, is a generic
// kind.
func Of(name string) Kind {
	for i := range table {
		if table[i].Name == name {
			return table[i]
		}
	}
	return Kind{Name: name, Generic: true}
}

// Swaps reports whether a server of this kind, with this configured model, keeps no model in memory,
// but loads and unloads its models as requests name them.
func (k Kind) Swaps(model string) bool { return k.LoadsAnyModel && model == "*" }

// InferenceNames returns the sorted names of the kinds that are not generic.
func InferenceNames() []string {
	var names []string
	for _, k := range table {
		if !k.Generic {
			names = append(names, k.Name)
		}
	}
	slices.Sort(names)
	return names
}

// ByOwner returns the name of the kind that lists its models with this owned_by, or "".
func ByOwner(owner string) string {
	for _, k := range table {
		if slices.Contains(k.Owners, owner) {
			return k.Name
		}
	}
	return ""
}

// Target normalizes the target of a model server of the given kind; an empty kind is one that is
// still to be detected. A base URL loses the /v1 that OpenAI clients are configured with. For
// servers without that API, /v1 can only be a proxy's path prefix.
func Target(kind, text string) string {
	text = input.Address(text)
	if kind != "" && !Of(kind).OpenAI {
		return text
	}
	u, err := url.Parse(text)
	if err == nil && u.Host != "" && strings.HasSuffix(strings.TrimRight(u.Path, "/"), "/v1") {
		return strings.TrimSuffix(strings.TrimRight(text, "/"), "/v1")
	}
	return text
}
