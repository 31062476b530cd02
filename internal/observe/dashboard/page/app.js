// SPDX-License-Identifier: Apache-2.0
// Polls the panels, which the server renders and escapes, and runs the confirmation dialog.

/** Data is stale when its refresh is overdue by this many milliseconds. */
const OVERDUE_MS = 5000;
const POLL_TIMEOUT_MS = 30000;
const RETRY_MS = 2000;
/** The longest reason that the cluster accepts, as hastate.MaxTextBytes. */
const MAX_REASON_BYTES = 256;
const HALF_DAY_MS = 12 * 60 * 60 * 1000;

/**
 * Returns an element that index.html must have.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 * @returns {T}
 */
function find(selector, type) {
  const element = document.querySelector(selector);
  if (!(element instanceof type)) throw new Error(`the page has no ${selector}`);
  return element;
}

/**
 * Changes text only if it differs, so that screen readers announce it once.
 * @param {string} selector
 * @param {string} text
 * @param {string} [className]
 */
function show(selector, text, className) {
  const element = find(selector, HTMLElement);
  if (element.textContent !== text) element.textContent = text;
  if (className !== undefined) element.className = className;
}

/**
 * Sends a request with the access token and returns the response's text.
 * @param {string} path
 * @param {RequestInit} options
 * @returns {Promise<{ok: boolean, text: string}>}
 */
async function request(path, options) {
  try {
    const response = await fetch(path, { ...options, headers: { Authorization: `Bearer ${location.hash.slice(1)}` } });
    return { ok: response.ok, text: (await response.text()).trim() };
  } catch {
    return { ok: false, text: "the dashboard's server does not respond: check that the command is still running" };
  }
}

/**
 * Makes the children of target equal to those of source. It keeps existing nodes, and with them
 * the keyboard focus and the text selection.
 * @param {Node} target
 * @param {Node} source
 */
function merge(target, source) {
  const wanted = [...source.childNodes];
  wanted.forEach((node, i) => {
    const old = target.childNodes[i];
    if (!old) target.appendChild(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element && node instanceof Element) {
      for (const name of old.getAttributeNames()) if (!node.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of node.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      merge(old, node);
    } else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
  while (target.childNodes.length > wanted.length) target.lastChild?.remove();
}

/**
 * Shows clock times in the viewer's time zone, with the date if they are over half a day old.
 * @param {DocumentFragment} content
 */
function localizeTimes(content) {
  for (const element of content.querySelectorAll("time[data-unix-ms]")) {
    const time = new Date(Number(element.getAttribute("data-unix-ms")));
    const isOld = Date.now() - time.getTime() > HALF_DAY_MS;
    const timeStyle = element.hasAttribute("data-seconds-shown") ? "medium" : "short";
    element.textContent = time.toLocaleString([], { timeStyle, dateStyle: isOld ? "medium" : undefined });
  }
}

/**
 * Gives the keyboard focus to a group's card, if no visible element has it.
 * @param {Element | null | undefined} card
 */
function keepFocus(card) {
  const focused = document.activeElement;
  const isLost = focused === document.body || !focused?.checkVisibility() || focused.matches(":disabled");
  if (isLost && card instanceof HTMLElement) card.focus({ preventScroll: true });
}

const groups = find("#group", HTMLSelectElement);

class Panel {
  /** @param {string} name */
  constructor(name) {
    this.name = name;
    this.content = find(`#${name} > div`, HTMLElement);
    this.interval = 1000 * Number(find(`#${name}`, HTMLElement).dataset.seconds);
    /** When the request for the shown data was sent; 0 before the first response. */
    this.updated = 0;
    this.due = 0;
    this.error = "";
    this.loading = false;
    /** @type {Map<string | undefined, boolean>} Whether each details element is open, by its key. */
    this.opened = new Map();
  }

  /**
   * Shows new content. A details element stays open also if it moves, or is absent for a while.
   * @param {DocumentFragment} content
   */
  update(content) {
    for (const details of this.content.querySelectorAll("details")) this.opened.set(details.dataset.key, details.open);
    for (const details of content.querySelectorAll("details")) details.open = this.opened.get(details.dataset.key) ?? false;
    const card = document.activeElement?.closest("[data-group]");
    localizeTimes(content);
    merge(this.content, content);
    keepFocus(card);
  }

  /** Refreshes the panel if that is due. */
  async poll() {
    if (this.loading || Date.now() < this.due) return;
    const [started, group] = [Date.now(), groups.value];
    this.loading = true;
    const { ok, text } = await request(`panels/${this.name}?group=${group}`, { signal: AbortSignal.timeout(POLL_TIMEOUT_MS) });
    this.loading = false;
    if (group !== groups.value) return;
    this.error = ok ? "" : text;
    this.due = Date.now() + (ok ? this.interval : Math.max(RETRY_MS, this.interval / 6));
    if (!ok) return;
    const template = document.createElement("template");
    template.innerHTML = text;
    this.update(template.content);
    this.updated = started;
  }

  /**
   * Says why the data is stale or missing. A failed refresh counts at once, a slow one when it is overdue.
   * @param {boolean} [offline] the status panel is stale and already gives the cause
   * @returns {boolean}
   */
  markStale(offline = false) {
    const overdue = this.updated > 0 && Date.now() - this.updated > this.interval + OVERDUE_MS;
    const prefix = this.updated ? `Stale data from ${new Date(this.updated).toLocaleTimeString()}` : "No data";
    const stale = offline || overdue || this.error !== "";
    const cause = offline ? "the cluster's status is unavailable" : this.error || "waiting for a response";
    show(`#${this.name} > .stale`, stale ? `${prefix}: ${cause}` : "");
    find(`#${this.name} > .loading`, HTMLElement).hidden = stale || this.updated > 0;
    return stale;
  }
}

const overview = new Panel("status");
const groupPanels = ["plots", "availability", "timeline", "servers", "rollout"].map((name) => new Panel(name));
const certificates = new Panel("certificates");
const details = [...groupPanels, new Panel("backups"), certificates];
/** The nodes that were reachable when the certificates were last asked for. */
let reachable = "";

/** Drops the previous group's data, and names the new one. */
function changeGroup() {
  const name = groups.selectedOptions[0]?.text;
  for (const panel of groupPanels) {
    show(`#${panel.name} .of`, name ? `: ${name}` : "");
    panel.content.replaceChildren();
    Object.assign(panel, { updated: 0, due: 0, error: "" });
  }
}

/** Offers the groups of the status panel in the chooser. */
function listGroups() {
  const chosen = groups.value;
  const options = document.createDocumentFragment();
  for (const card of document.querySelectorAll("[data-group]")) {
    options.append(new Option(card.getAttribute("data-name") ?? "", card.getAttribute("data-group") ?? ""));
  }
  merge(groups, options);
  const wanted = chosen || location.search.replace("?group=", ""); // the URL keeps the choice over a reload
  if (groups.value !== wanted && [...groups.options].some((option) => option.value === wanted)) groups.value = wanted;
  if (groups.value !== chosen) changeGroup();
  find("#chooser", HTMLElement).hidden = groups.length < 2;
}

/** Updates all that depends on the status panel or on the time. */
function render() {
  const stale = overview.markStale();
  for (const panel of details) panel.markStale(stale);
  if (!stale && !overview.updated) return;
  show("#live", stale ? "stale" : "live", `badge end ${stale ? "warning" : "good"}`);
  document.title = `${stale ? "Stale" : document.querySelector("h1")?.textContent} · hastate`;
  if (stale) {
    if (overview.updated) show("#status h1", "Status unknown");
    for (const button of overview.content.querySelectorAll("button")) button.disabled = true;
    return;
  }
  listGroups();
  const now = find(".verdict", HTMLElement).dataset.reachable ?? "";
  if (now !== reachable && !certificates.loading) {
    reachable = now;
    certificates.due = 0;
  }
  for (const panel of details) void panel.poll();
}

/** Renders again after the poll, because a background tab gets only one tick a minute. */
function tick() {
  render();
  void overview.poll().then(render);
}

const dialog = find("dialog", HTMLDialogElement);
const form = find("form", HTMLFormElement);
const confirmButton = find("#confirm", HTMLButtonElement);
const cancelButton = find("#cancel", HTMLButtonElement);
const reason = find("#reason", HTMLInputElement);

/**
 * Asks for confirmation of a button's action. It copies the action, because a refresh may change
 * the button while the dialog is open.
 * @param {HTMLButtonElement} button
 */
function confirmAction(button) {
  const { action, query, question = "", effect = "" } = button.dataset;
  const card = button.closest("[data-group]");
  dialog.onclose = () => keepFocus(card); // the button may be gone
  form.reset();
  reason.setCustomValidity("");
  show("#question", question);
  show("#effect", effect);
  show("#result", "");
  show("#cancel", "Cancel");
  show("#confirm", button.textContent ?? "");
  confirmButton.hidden = reason.disabled = false;
  find("#why", HTMLElement).hidden = action === "resume";
  /** @param {SubmitEvent} event */
  const submit = async (event) => {
    event.preventDefault();
    confirmButton.hidden = reason.disabled = true;
    cancelButton.focus();
    show("#cancel", "Close");
    show("#result", "In progress. Closing this dialog does not stop it.", "planned");
    const { ok, text } = await request(`actions/${action}?${query}`, { method: "POST", body: new URLSearchParams({ reason: reason.value }) });
    for (const panel of [overview, ...groupPanels]) panel.due = 0;
    if (form.onsubmit !== submit) return; // another action has the dialog
    show("#result", text, ok ? "good" : "bad");
    if (!ok && !dialog.open) dialog.showModal();
  };
  form.onsubmit = submit;
  dialog.showModal();
}

overview.content.addEventListener("click", ({ target }) => {
  if (target instanceof HTMLButtonElement) confirmAction(target);
});
cancelButton.addEventListener("click", () => dialog.close());
reason.addEventListener("input", () => {
  const bytes = new TextEncoder().encode(reason.value).length;
  reason.setCustomValidity(bytes > MAX_REASON_BYTES ? `The reason has ${bytes} bytes, and may have ${MAX_REASON_BYTES}.` : "");
});
groups.addEventListener("change", () => {
  history.replaceState(null, "", `?group=${groups.value}${location.hash}`);
  changeGroup();
});
setInterval(tick, 200);
tick();
