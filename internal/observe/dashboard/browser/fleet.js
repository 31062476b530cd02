// SPDX-License-Identifier: Apache-2.0
// Runs a fleet with "hactl up": two hosts with server.js for each model, a witness and an application gate.
// Its addresses are fixed, so the tests run one at a time, in a network namespace.
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { bin, launchChromium } from "./cluster.js";

export const HOSTS = ["127.0.2.1", "127.0.2.2"];
export const WITNESS = "127.0.2.3";
const TIMEOUT_MS = Number(process.env.TIMEOUT_MS ?? 120000);
const REQUEST_INTERVAL_MS = 200;
const CLIENT_TIMEOUT_MS = 3000;

/** Repeats check until it no longer throws, and returns its result. */
export async function eventually(check) {
  for (const deadline = Date.now() + TIMEOUT_MS; ; await sleep(250)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

export class Fleet {
  dir = mkdtempSync(join(tmpdir(), "hastate-fleet-"));
  env = { PATH: process.env.PATH, XDG_CONFIG_HOME: this.dir };
  /** The newest process of each node, and of "app-gate". */
  pids = new Map();
  frozen = [];
  children = [];
  /** What the clients of load() got: {at, ok}, in the order in which the requests ended. */
  results = [];

  /** Starts a fleet and a browser for a test. models has each model's further keys in fleet.yaml. */
  static async start(t, models = { chat: {} }) {
    const fleet = new Fleet();
    fleet.browser = await launchChromium();
    t.after(() => fleet.stop(t));
    fleet.describe(models);
    await fleet.up();
    return fleet;
  }

  describe(models) {
    for (const [name, model] of Object.entries(models)) {
      const place = (host) => [host, { env: { ORDERS: this.ordersFile(name, host) } }];
      Object.assign(model, {
        command: [process.execPath, join(import.meta.dirname, "server.js"), "{port}"],
        stateless: ["/predict"],
        per_host: Object.fromEntries(HOSTS.map(place)),
      });
      this.order(name, HOSTS, {});
    }
    mkdirSync(join(this.dir, "fleet"));
    // The long lease keeps a busy machine from causing failovers.
    writeFileSync(join(this.dir, "fleet/fleet.yaml"), JSON.stringify({ hosts: HOSTS, witness: WITNESS, profile: "wan", models }));
  }

  async up(...flags) {
    this.supervisor = this.spawn("up", "--dir", "fleet", ...flags);
    await new Promise((resolve, reject) => {
      createInterface(this.supervisor.stdout).on("line", (line) => {
        const [, name, pid] = line.match(/^(\S+) runs as process (\d+)/) ?? [];
        if (name) this.pids.set(name, Number(pid));
        if (line.startsWith("Ready")) resolve();
      });
      this.supervisor.closed.then(() => reject(new Error(`hactl up has exited: ${this.supervisor.errors}`)));
    });
    this.key = readFileSync(join(this.dir, "fleet/client-key"), "utf8").trim();
  }

  async down() {
    this.thaw();
    this.supervisor.kill("SIGINT");
    await this.supervisor.closed;
  }

  spawn(...args) {
    const child = spawn(join(bin, "hactl"), args, { cwd: this.dir, env: this.env });
    child.errors = "";
    child.stderr.on("data", (data) => (child.errors += data));
    child.closed = once(child, "exit");
    this.children.push(child);
    return child;
  }

  async hactl(...args) {
    return (await promisify(execFile)(join(bin, "hactl"), args, { cwd: this.dir, env: this.env })).stdout;
  }

  /** Returns the status, also without a leader. */
  async status() {
    return JSON.parse(await this.hactl("status", "-o", "json").catch((error) => error.stdout));
  }

  /** Returns the flags with which hactl asks only the node of one host, in a role. */
  async flags(host, role = "admin") {
    let dir = "fleet";
    if (role !== "admin") {
      dir = mkdtempSync(join(this.dir, "certs-")); // the directory of a running fleet gets no new keys
      for (const name of ["ca.pem", "ca.key"]) copyFileSync(join(this.dir, "fleet", name), join(dir, name));
      await this.hactl("cert", "issue", role, "--role", role, "--dir", dir);
    }
    const { address } = (await this.status()).members.find((member) => member.node_id === host);
    return ["--endpoints", address, "--tls-ca", "fleet/ca.pem", "--tls-cert", `${dir}/${role}.pem`, "--tls-key", `${dir}/${role}.key`];
  }

  /** Opens a dashboard. page.see waits for an element with a text. */
  async open(...flags) {
    const [line] = await once(createInterface(this.spawn("dashboard", "-o", "json", ...flags).stdout), "line");
    const page = await this.browser.newPage({ viewport: { width: 1200, height: 900 } });
    page.setDefaultTimeout(TIMEOUT_MS);
    page.see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
    await page.goto(JSON.parse(line).url);
    await page.see("h1");
    this.page = page;
    return page;
  }

  /** Saves the last page that was opened, if $SCREENSHOTS names a directory. */
  async screenshot(name) {
    if (process.env.SCREENSHOTS) await this.page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
  }

  ordersFile(model, host) {
    return join(this.dir, `${model}-${host}.json`);
  }

  /** Gives a model's servers on some hosts their orders: see server.js. */
  order(model, hosts, orders) {
    for (const host of hosts) {
      writeFileSync(join(this.dir, "next"), JSON.stringify(orders));
      renameSync(join(this.dir, "next"), this.ordersFile(model, host));
    }
  }

  serverPid(model, host) {
    return Number(readFileSync(this.ordersFile(model, host) + ".pid", "utf8"));
  }

  crash(model, hosts, orders) {
    this.order(model, hosts, orders);
    for (const host of hosts) process.kill(this.serverPid(model, host), "SIGUSR2");
  }

  /** Returns the processes of the nodes on some hosts, or of "app-gate". */
  processesOf(...hosts) {
    return [...this.pids].filter(([name]) => hosts.some((host) => name.startsWith(host))).map(([, pid]) => pid);
  }

  freeze(...hosts) {
    this.frozen.push(...this.processesOf(...hosts));
    for (const pid of this.frozen) process.kill(pid, "SIGSTOP");
  }

  thaw() {
    for (const pid of this.frozen.splice(0)) process.kill(pid, "SIGCONT");
  }

  async lead(host) {
    await eventually(async () => {
      if ((await this.status()).leader_id !== host) await this.hactl("leader", "transfer", "--to", host);
    });
  }

  /** Sends a request through the application gate, and returns its status, or 0 without a response. */
  async request(model, body = "{}", timeoutMs = CLIENT_TIMEOUT_MS) {
    const headers = { Authorization: `Bearer ${this.key}`, "Content-Type": "application/json" };
    try {
      const response = await fetch(`http://127.0.0.1:7080/m/${model}/predict`, { method: "POST", headers, body, signal: AbortSignal.timeout(timeoutMs) });
      await response.text();
      return response.status;
    } catch {
      return 0;
    }
  }

  /** Keeps sending requests, and returns once the dashboard can know of some. */
  async load(model = "chat") {
    this.traffic = setInterval(async () => {
      const status = await this.request(model);
      this.results.push({ at: Date.now(), ok: status === 200 });
    }, REQUEST_INTERVAL_MS);
    await eventually(async () => {
      if (!((await this.status()).app_gates[0].traffic.requests.served > 0)) throw new Error("no request was served");
    });
  }

  async stop(t) {
    clearInterval(this.traffic);
    if (!t.passed && this.page) console.log(await this.page.locator("main").innerText());
    await this.browser.close();
    if (this.supervisor) await this.down();
    for (const child of this.children) child.kill("SIGKILL");
    await Promise.all(this.children.map((child) => child.closed));
    rmSync(this.dir, { recursive: true });
  }
}
