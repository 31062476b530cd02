// SPDX-License-Identifier: Apache-2.0
// Runs a real cluster with mutual TLS, and Chromium, for the browser test.
import { execFile, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { delimiter, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import { chromium } from "playwright-core";

export const bin = process.env.BIN ?? resolve(import.meta.dirname, "../../../../bin");

export function launchChromium() {
  const paths = ["chromium", "chromium-browser", "google-chrome"].flatMap((name) => process.env.PATH.split(delimiter).map((dir) => join(dir, name)));
  const executablePath = process.env.CHROMIUM || paths.find(existsSync);
  if (!executablePath) throw new Error("chromium is not on PATH: install it, or set CHROMIUM");
  return chromium.launch({
    executablePath,
    args: [
      "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
      "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    ],
  });
}

export class Cluster {
  dir = mkdtempSync(join(tmpdir(), "hastate-dashboard-"));
  // A loopback address of its own makes fixed ports safe.
  ip = `127.${randomInt(1, 255)}.${randomInt(1, 255)}.${randomInt(1, 255)}`;
  ids = ["n1", "n2", "n3"];
  nodes = {};
  children = [];
  log = "";
  env = { PATH: process.env.PATH, XDG_CONFIG_HOME: this.dir };

  constructor(group, ...nodeArgs) {
    this.group = group;
    this.nodeArgs = nodeArgs;
  }

  address(id, base = 17000) {
    return `${this.ip}:${base + Number(id.slice(1))}`;
  }

  endpoints() {
    return this.ids.map((id) => this.address(id)).join(",");
  }

  tls(name) {
    return ["--tls-ca", "ca.pem", "--tls-cert", `${name}.pem`, "--tls-key", `${name}.key`];
  }

  async run(...args) {
    return (await promisify(execFile)(join(bin, "hactl"), args, { cwd: this.dir, env: this.env })).stdout;
  }

  async hactl(...args) {
    return JSON.parse(await this.run("--endpoints", this.endpoints(), ...this.tls("admin"), "--timeout", "1m", "-o", "json", ...args));
  }

  spawn(program, ...args) {
    const child = spawn(join(bin, program), args, { cwd: this.dir, env: this.env });
    child.stderr.on("data", (data) => (this.log = (this.log + data).slice(-20000)));
    child.closed = once(child, "exit");
    this.children.push(child);
    return child;
  }

  async start() {
    await this.run("cert", "init");
    for (const role of ["admin", "operator"]) await this.run("cert", "issue", role, "--role", role, "--valid-for", "90d");
    for (const id of this.ids) {
      await this.run("cert", "issue", id, "--role", "node", "--host", this.ip);
      this.spawn("hanode", "textserver", "--http", this.address(id, 18000), "--grpc", this.address(id, 19000), "--group", this.group);
      this.startNode(id);
    }
  }

  startNode(id) {
    // The long lease keeps a busy machine from causing failovers.
    this.nodes[id] = this.spawn("hanode", "run", "--node-id", id, "--data-dir", id, "--listen", this.address(id), "--http-listen", "",
      "--bootstrap-expect", "3", "--join", this.endpoints(), ...this.tls(id), "--profile", "wan", "--group", this.group,
      "--backup-to", join(this.dir, "backups"), "--instance-kind", "grpc", "--instance-target", this.address(id, 19000),
      "--instance-address", this.address(id, 18000), "--instance-interval", "200ms", ...this.nodeArgs);
  }

  /** Waits until the group has a primary, and returns its node. */
  async primary() {
    const watch = this.spawn("hactl", "watch", "--endpoints", this.endpoints(), ...this.tls("admin"), "--timeout", "1m", "-o", "json");
    for await (const line of createInterface(watch.stdout)) {
      const { primary } = JSON.parse(line);
      if (primary?.phase !== "GROUP_PHASE_SERVING") continue;
      watch.kill();
      return primary.node_id;
    }
    throw new Error(`the group has no primary:\n${this.log}`);
  }

  async kill(child) {
    child.kill("SIGKILL");
    await child.closed;
  }

  /** Starts hactl dashboard with a single endpoint. */
  async dashboard(id, role) {
    const child = this.spawn("hactl", "dashboard", "--endpoints", this.address(id), ...this.tls(role), "--timeout", "1m", "-o", "json");
    for await (const line of createInterface(child.stdout)) return { child, url: JSON.parse(line).url };
    throw new Error(`hactl dashboard printed no URL:\n${this.log}`);
  }

  async stop() {
    await Promise.all(this.children.map((child) => this.kill(child)));
    rmSync(this.dir, { recursive: true });
  }
}
