// Theme (applied before the first paint), local times, copy buttons, shortcuts, selections and session renewal. Pages also work without JavaScript.
const root = document.documentElement, themes = ["auto", "light", "dark"];
const applyTheme = (theme) => {
  if (theme === "auto") delete root.dataset.theme; else root.dataset.theme = theme;
  for (const button of document.querySelectorAll("[data-theme-switch]")) button.textContent = "Theme: " + theme;
};
const storage = (kind) => { // storage may be missing or blocked by the browser
  const nullStorage = { getItem: () => null, setItem() {}, removeItem() {} };
  try { return window[kind] ?? nullStorage; } catch (error) { if (error.name === "SecurityError") return nullStorage; throw error; }
};
const localStore = storage("localStorage");
let theme = localStore.getItem("theme") ?? "auto";
applyTheme(theme);

const size = (bytes) => {
  const units = ["B", "KB", "MB", "GB", "TB", "PB"];
  let step = 0;
  while (bytes >= 999.5 && step < 5) { bytes /= 1000; step += 1; }
  return `${bytes.toFixed(!step || bytes >= 99.95 ? 0 : bytes >= 9.995 ? 1 : 2)} ${units[step]}`;
};
const updateSelection = (list) => {
  const selected = [...list.querySelectorAll("tbody [type=checkbox]:checked")];
  const bytes = selected.reduce((sum, checkbox) => sum + Number(checkbox.dataset.size || 0), 0);
  list.querySelector(".bulk b").textContent = selected.length ? `${selected.length} selected` : "None selected";
  list.querySelector(".bulk output").textContent = bytes ? size(bytes) : "";
  for (const button of list.querySelectorAll(".bulk button")) button.disabled = !selected.length;
};
const lists = () => document.querySelectorAll(".list:has(.bulk)"); // some lists have no selection toolbar

addEventListener("DOMContentLoaded", () => {
  applyTheme(theme);
  for (const time of document.querySelectorAll("time")) {
    time.title = time.textContent;
    time.textContent = new Date(time.dateTime).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
  }
  for (const element of document.querySelectorAll(".needs-script")) element.hidden = false;
});
const showRestoreTime = (slider) => { // the restore time selected on a volume's timeline, which ends now
  const output = slider.form.querySelector("output"), minutesAgo = Math.round((slider.max - slider.value) / 60);
  const restoreTime = new Date(Date.parse(`${slider.dataset.begin}Z`) + 1000 * slider.value);
  const ago = minutesAgo < 1 ? "just now" : minutesAgo < 120 ? `${minutesAgo} min ago` : `${Math.round(minutesAgo / 60)} h ago`;
  output.textContent = `${restoreTime.toLocaleString([], { dateStyle: "medium", timeStyle: "medium" })}, ${ago}`;
};
addEventListener("input", (event) => { if (event.target.matches("[data-begin]")) showRestoreTime(event.target); });
addEventListener("pageshow", () => document.querySelectorAll("[data-begin]").forEach(showRestoreTime));
addEventListener("pageshow", () => lists().forEach(updateSelection)); // back navigation preserves checked boxes
addEventListener("click", (event) => {
  if (event.target.closest("[data-theme-switch]")) {
    theme = themes[(themes.indexOf(theme) + 1) % 3];
    localStore.setItem("theme", theme);
    applyTheme(theme);
  }
  const copy = event.target.closest("[data-copy]");
  if (copy) {
    const visibleBlock = [...copy.closest(".cmd").querySelectorAll("pre")].find((block) => block.offsetParent);
    const showCopied = () => { copy.textContent = "Copied"; };
    if (navigator.clipboard) navigator.clipboard.writeText(visibleBlock.textContent).then(showCopied);
    else { getSelection().selectAllChildren(visibleBlock); if (document.execCommand("copy")) showCopied(); } // fallback for pages served over plain HTTP
  }
  if (event.target.matches("[data-clear]")) {
    const list = event.target.closest(".list");
    for (const checkbox of list.querySelectorAll("[type=checkbox]:checked")) checkbox.checked = false;
    updateSelection(list);
  }
});
// Arrow keys change a closed select at every step, so navigate only on Enter, and reset on blur.
let isArrowKeyChange = false;
addEventListener("keydown", (event) => {
  isArrowKeyChange = !event.altKey && !["Enter", " "].includes(event.key);
  if (event.key === "Enter" && event.target.matches("[data-go]") && !event.target.selectedOptions[0].defaultSelected) event.target.form.requestSubmit();
});
for (const kind of ["keyup", "pointerdown"]) addEventListener(kind, () => { isArrowKeyChange = false; });
addEventListener("focusout", (event) => { if (event.target.matches?.("[data-go]")) event.target.form.reset(); });
addEventListener("change", (event) => {
  if (event.target.matches("[data-go]") && !isArrowKeyChange) event.target.form.requestSubmit();
  const list = event.target.closest(".list");
  if (!list || event.target.type !== "checkbox") return;
  if (event.target.closest("thead")) for (const checkbox of list.querySelectorAll("tbody [type=checkbox]")) checkbox.checked = event.target.checked;
  updateSelection(list);
});
const sessionMark = () => document.body.dataset.mark; // script requests identify the page's session, as forms do
// Typing, clicking, scrolling and upload progress renew the session when a renewal is due.
addEventListener("DOMContentLoaded", () => {
  if (!sessionMark()) return;
  let dueTime = Date.now() + 1000 * document.body.dataset.renewalDue;
  const keepAlive = async () => {
    if (Date.now() < dueTime) return;
    dueTime = Date.now() + 60_000; // the retry interval
    const url = new URL("keep-alive", document.querySelector(".brand").href);
    const response = await fetch(url, { method: "POST", body: new URLSearchParams({ shown_in: sessionMark() }) }).catch(() => null);
    if (response?.ok) dueTime = Math.max(dueTime, Date.now() + 1000 * await response.text());
  };
  // A renewal that overlaps a project switch could restore the old project's token.
  const onUserEvent = (event) => { if (!event.target.closest?.(".top .project")) keepAlive(); };
  for (const kind of ["keydown", "input", "pointerdown", "wheel"]) addEventListener(kind, onUserEvent, { capture: true, passive: true });
  new MutationObserver(keepAlive).observe(document.getElementById("work"), { childList: true });
});
// WebKit caches pages for back navigation despite no-store. Show them again only to the same session.
addEventListener("pagehide", (event) => { if (event.persisted && sessionMark()) document.body.hidden = true; });
addEventListener("pageshow", async (event) => {
  if (!event.persisted || !sessionMark()) return;
  const response = await fetch(`${document.querySelector(".who").href}?shown_in=${sessionMark()}`, { redirect: "manual" }).catch(() => null);
  if (response?.ok) document.body.hidden = false; else location.replace(document.querySelector(".brand").href);
});
// Long operations run in steps, each with a progress page. A short delay lets the user stop them.
addEventListener("DOMContentLoaded", () => {
  const form = document.querySelector("form[data-goes-on]");
  if (!form) return;
  const timer = setTimeout(() => form.requestSubmit(), 200);
  addEventListener("beforeunload", () => clearTimeout(timer));
});
// The first command of the page follows the values of a form. Until the server has built the command, its placeholders keep it from running.
addEventListener("DOMContentLoaded", () => {
  const form = document.querySelector("form[data-preview]"), block = document.querySelector(".cmd .c1");
  if (!form) return;
  const fallback = new URLSearchParams(location.search).has("preview") ? "" : block.textContent;
  let edits = 0;
  const update = async () => {
    const edit = ++edits;
    block.textContent = fallback;
    await new Promise((resolve) => { setTimeout(resolve, 200); });
    if (edit !== edits || !form.matches(":valid")) return;
    const response = await fetch(`${form.dataset.preview}?preview=1&${new URLSearchParams(new FormData(form))}`, { redirect: "manual" }).catch(() => null);
    const html = response?.ok && await response.text();
    if (html && edit === edits) block.textContent = new DOMParser().parseFromString(html, "text/html").querySelector(".cmd .c1").textContent;
  };
  form.addEventListener("input", update);
  addEventListener("pageshow", update);
});
let goKeyTime = -9999;
addEventListener("keydown", (event) => {
  if (event.target.matches("input, textarea, select") || event.ctrlKey || event.metaKey || event.altKey) return;
  const followsGoKey = event.timeStamp - goKeyTime < 3000;
  const field = event.key === "/" ? document.getElementById("global-search") : event.key === "f" && !followsGoKey ? document.querySelector(".find") : null;
  if (field) { event.preventDefault(); field.focus(); field.select(); }
  if (event.key === "?") document.getElementById("key-help")?.togglePopover();
  if (followsGoKey) document.querySelector(`[data-key="${CSS.escape(event.key)}"]`)?.click();
  goKeyTime = event.key === "g" ? event.timeStamp : -9999;
});
// Hovering over a disk highlights its partitions.
const highlightDisk = (event) => {
  const name = event.target.closest?.("tr[data-dev]")?.dataset.dev;
  for (const stroke of document.querySelectorAll(".ring [data-dev]")) stroke.classList.toggle("on", stroke.dataset.dev === name);
};
addEventListener("pointerover", highlightDisk);
// Refresh live sections while the page is visible and no field in them is being edited.
const refreshLiveSection = async () => {
  const section = document.querySelector("[data-live]");
  if (!section || document.hidden || section.contains(document.activeElement)) return;
  const response = await fetch(location.href).catch(() => null);
  if (!response?.ok) return;
  if (response.redirected) { location.reload(); return; } // the session has ended
  const updatedSection = new DOMParser().parseFromString(await response.text(), "text/html").getElementById("live");
  if (updatedSection && !section.contains(document.activeElement)) section.replaceWith(updatedSection);
};
addEventListener("DOMContentLoaded", () => setInterval(refreshLiveSection, 2000));
// Reload a page with an operation in progress, unless the user is editing, selecting or navigating away.
const isModified = (field) => (field.options ? field.selectedIndex !== Math.max(0, [...field.options].findIndex((option) => option.defaultSelected))
  : field.type === "checkbox" ? field.checked !== field.defaultChecked : field.value !== field.defaultValue);
const reloadInBackground = () => { // the cookie prevents the reload from renewing the session
  document.cookie = `ringstack-refresh=1; Path=${location.pathname}; Max-Age=2; SameSite=Lax`;
  location.reload();
};
const editedFields = new Set();
addEventListener("input", (event) => editedFields.add(event.target));
addEventListener("DOMContentLoaded", () => {
  const seconds = document.querySelector("meta[name=again]")?.content;
  if (!seconds) return;
  const timer = setInterval(() => {
    const isEditing = document.activeElement.matches("input:not([type=checkbox], [type=radio]), textarea, select");
    if (!isEditing && ![...editedFields].some(isModified) && getSelection().isCollapsed && !document.querySelector(":popover-open")) reloadInBackground();
  }, 1000 * seconds);
  addEventListener("beforeunload", () => clearInterval(timer));
});
