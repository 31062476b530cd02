#!/usr/bin/env python3
# SPDX-License-Identifier: Apache-2.0
"""record-manual.py SOURCE: records the commands, files and Go programs that the manual in the tree SOURCE shows.

It replaces accepted/manual-*, and stops at a block that it cannot classify. See README.md.
"""

import pathlib
import re
import shlex
import sys
import textwrap

SOURCE = pathlib.Path(sys.argv[1])
OUT = pathlib.Path(__file__).with_name("accepted")

PAGES = ["README.md", "docs/*.md", "docs/recipes/*.md", "docs/reference/*.md", "examples/README.md", "python/README.md"]
UNITS = ["examples/*/*.service"]
MANIFESTS = ["examples/*/*.yaml"]
PROGRAMS = ["client/example_test.go", "node/example_test.go", "examples/notes/main.go", "node/testdata/embedder/main.go"]

BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```", re.S | re.M)

ENDPOINTS = "127.0.0.1:7001,127.0.0.1:7002,127.0.0.1:7003"
# The shell variables in the manual's commands.
VARIABLES = {
    "1": "1",
    "i": "1",
    "data": "data",
    "host": "10.0.0.1",
    "model": "chat",
    "nodes": ENDPOINTS,
    "HACTL_ENDPOINTS": ENDPOINTS,
    "MAINPID": "1",
}

# A replay stays in its own directory, which has a CA and the certificates n1 and admin.
LOCAL_PATHS = {
    "/etc/hanode/gate.": "n1.",
    "/etc/hanode/node.": "n1.",
    "/etc/hanode/": "",
    "/run/secrets/": "",
    "/var/lib/hanode": "data",
    "certs/": "",
    "/app/llama-server": "llama-server",
    "/usr/local/bin/promote": "start.sh",
}

# These commands need no cluster and no host, so a replay runs them. It only parses the others.
OFFLINE = re.compile(r"hanode (run|config check) |hactl (init .*--preset|cert (init|issue|list)|context set) ")

# What a fragment of fleet.yaml or hanode.yaml is added to.
HOSTS = "hosts: [10.0.0.1, 10.0.0.2]\nwitness: 10.0.0.3\n"
MODEL = "models:\n  chat:\n    preset: vllm\n    command: vllm serve /srv/chat\n"
NODE = "--node-id n1 --data-dir data --bootstrap-expect 1"

SECRET = "secret-0123456789abcdef\n"
BACKUP_KEY = pathlib.Path(__file__).with_name("backup.key").read_text()

# The variables and functions that the manual's Go fragments take for granted.
FRAGMENT = """package fragment

import (
{imports})

var (
	c        *client.Client
	ctx      context.Context
	epoch    uint64
	s        *server.Server
	schedule func(context.Context)
)

func _() error {{
{body}	return nil
}}
"""
IMPORTS = {
    "context": '"context"',
    "time": '"time"',
    "client": '"github.com/hastate/hastate/client"',
    "instance": '"github.com/hastate/hastate/instance"',
    "node": '"github.com/hastate/hastate/node"',
    "pb": 'pb "github.com/hastate/hastate/proto/hastate/v1"',
    "server": '"github.com/hastate/hastate/server"',
}

commands: list[str] = []
mentions: list[str] = []
replays: list[str] = []
files: dict[str, str] = {}
programs: dict[str, str] = {}


def find(patterns: list[str]) -> list[pathlib.Path]:
    return [path for pattern in patterns for path in sorted(SOURCE.glob(pattern))]


def localize(text: str) -> str:
    for path, local in LOCAL_PATHS.items():
        text = text.replace(path, local)
    return text


def add_shell(script: str) -> None:
    """Records each call of hanode and hactl in a shell script."""
    for line in script.replace("\\\n", " ").splitlines():
        line = re.sub(r"\s#.*", "", line)
        for call in re.findall(r"(?:^\s*|[(/]|(?:do|until|sudo|&&|=\S+) )(h(?:anode|actl) [^|;&>)]*)", line):
            call = re.sub(r" 2$", "", call)  # the start of 2>FILE
            words = shlex.split(re.sub(r"\$(\w+)", lambda name: VARIABLES[name[1]], call))
            if not words[1].startswith("./"):  # "go install ./cmd/hanode ./cmd/hactl" is no call
                commands.append(shlex.join(words))


def add_manifest(text: str) -> None:
    """Records the arguments of hanode in a Compose file, a Kubernetes manifest or a Dockerfile."""
    lists = re.findall(r'(?:args: |command: |ENTRYPOINT )\[(?:"hanode", )?((?:gate|"run"),.*?)\]', text, re.S)
    for items in lists:
        commands.append(shlex.join(["hanode", *(item.strip('" \n') for item in items.split(","))]))
    for items in re.findall(r"- /usr/local/bin/hanode\n(.*?)    deploy:", text, re.S):
        commands.append(shlex.join(["hanode", *re.findall(r'^ +- "?([^"\s]+)', items, re.M)]))


def add_fleet(name: str, text: str) -> None:
    text = localize(text)
    files[f"{name}/fleet.yaml"] = text
    for secret in re.findall(r"file: ([\w-]+)", text):
        files[f"{name}/{secret}"] = SECRET
    replays.append(f"hactl init --dir {name}")


def add_node(name: str, text: str) -> None:
    text = text.replace("AGE_PUBLIC_KEY", re.findall(r"age1\w+", BACKUP_KEY)[0])
    if "backup-identity" in text:
        files["backup-identity"] = BACKUP_KEY
    files[f"{name}.yaml"] = localize(text)
    if "node_id: n1" in text:
        # The manual's commands name this file. One of them starts a replica, which cannot bootstrap.
        files["hanode.yaml"] = re.sub(r"bootstrap_expect: .*\n", "", localize(text))
        replays.append(f"hanode run -c {name}.yaml")
    else:
        replays.append(f"hanode run -c {name}.yaml {NODE}")


def add_yaml(name: str, text: str) -> None:
    """Completes a block of YAML to a fleet.yaml or a hanode.yaml, and records that."""
    first_key = re.search(r"^( *)(\w+):", text, re.M)
    assert first_key, name
    match len(first_key[1]), first_key[2]:
        case 0, "hosts":
            add_fleet(name, text)
        case 0, "models":
            add_fleet(name, HOSTS + text)
        case 0, "keys" | "allow_paths" | "app_gates":
            add_fleet(name, HOSTS + MODEL + text)
        case 2, _:
            add_fleet(name, HOSTS + "models:\n" + text)
        case 4, _:
            add_fleet(name, HOSTS + MODEL + text)
        case 0, "node_id" | "backup" | "gate" | "instances":
            add_node(name, text)
        case 0, "args":
            add_manifest(text)
        case 0, "rule_files" | "model_list" | "name":
            pass  # files of Prometheus, LiteLLM and GitHub
        case 0, "routes" | "groups" | "workers":
            pass  # examples that list every key of a setting, whose names the golden files record
        case _:
            sys.exit(f"{name}: a block of YAML starts with the unknown key {first_key[2]}")


def add_text(name: str, text: str) -> None:
    """Records the examples in a command's help, and a file of client keys."""
    for examples in re.findall(r"^Examples:\n(.*?)(?:\n\n|\Z)", text, re.S | re.M):
        add_shell(examples)
    if re.search(r"^\w+: [0-9a-f]{32,}$", text, re.M):
        files[name] = text
        files["api-keys"] = text  # the file that node.env.sample names
        replays.append(f"hanode run {NODE} --gate-listen 127.0.0.1:8080 --gate-api-keys-file {name}")


def add_go(name: str, text: str) -> None:
    if text.startswith("package "):
        programs[f"{name}/main.go"] = text
        return
    if re.match(r"[A-Z]\w*: ", text):
        text = f"_ = node.Config{{\n{textwrap.indent(text, chr(9))}}}\n"
    for declared in re.findall(r"^([\w, ]+) :=", text, re.M):
        text += "".join(f"_ = {variable}\n" for variable in declared.split(", "))
    used = [path for package, path in IMPORTS.items() if re.search(rf"\b{package}\.[A-Z]", FRAGMENT + text)]
    imports = "".join(f"\t{path}\n" for path in used)
    programs[f"{name}/fragment.go"] = FRAGMENT.format(imports=imports, body=textwrap.indent(text, "\t"))


def add_page(page: pathlib.Path) -> None:
    text = page.read_text()
    for block in BLOCK.finditer(text):
        line = text.count("\n", 0, block.start()) + 1
        name = f"{page.stem}-{line}"
        match block[1]:
            case "sh":
                add_shell(block[2])
            case "console":
                add_shell("\n".join(re.findall(r"^\$ (.*)", block[2], re.M)))
            case "dockerfile":
                add_manifest(block[2])
            case "text":
                add_text(name, block[2])
            case "yaml":
                add_yaml(name, block[2])
            case "go":
                add_go(name, block[2])
    for mention in re.findall(r"`(?:sudo )?(h(?:anode|actl) [^`]+)`", BLOCK.sub("", text)):
        mentions.append(shlex.join(shlex.split(mention)))


def add_replay(command: str) -> None:
    """Records a command to run, after the steps that the manual takes before it."""
    command = localize(command)
    if command.startswith("hanode run --data-dir"):  # the examples' units and Compose files
        settings = re.findall(r"^HANODE_.*", (SOURCE / "examples/node.env.sample").read_text(), re.M)
        command = localize(" ".join(settings)) + " " + command
    if re.match(r"hactl cert (issue|list)", command):
        command = "hactl cert init --dir " + command.split()[-1] + " && " + command
    replays.append(command)


def write(name: str, lines: list[str], members: dict[str, str]) -> None:
    version = (SOURCE / "internal/base/build/VERSION").read_text().strip()
    text = f"# Recorded from the manual of {version} by record-manual.py. Do not edit.\n"
    text += "".join(line + "\n" for line in sorted(set(lines)))
    text += "".join(f"-- {path} --\n{content}" for path, content in sorted(members.items()))
    (OUT / name).write_text(text)
    print(f"{name}: {len(set(lines))} lines, {len(members)} files")


for page in find(PAGES):
    add_page(page)
for unit in find(UNITS):
    add_shell(unit.read_text())
for manifest in find(MANIFESTS):
    add_manifest(manifest.read_text())
for program in PROGRAMS:
    programs[program.replace("testdata/", "")] = (SOURCE / program).read_text()
for command in commands:
    if OFFLINE.match(command):
        add_replay(command)

write("manual-commands.txt", commands, {})
write("manual-mentions.txt", mentions, {})
write("manual-files.txtar", replays, files)
write("manual-programs.txtar", [], programs)
