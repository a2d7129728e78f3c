// Theme (applied before the first paint), local times, copy buttons, shortcuts and selections. Pages also work without JavaScript.
const root = document.documentElement, themes = ["auto", "light", "dark"];
const paint = (theme) => {
  if (theme === "auto") delete root.dataset.theme; else root.dataset.theme = theme;
  for (const one of document.querySelectorAll("[data-theme-switch]")) one.textContent = "Theme: " + theme;
};
const storage = (kind) => { // storage may be missing or blocked by the browser
  const nothing = { getItem: () => null, setItem() {}, removeItem() {} };
  try { return window[kind] ?? nothing; } catch (error) { if (error.name === "SecurityError") return nothing; throw error; }
};
const kept = storage("localStorage");
let theme = kept.getItem("theme") ?? "auto";
paint(theme);

const size = (count) => {
  const units = ["B", "KB", "MB", "GB", "TB", "PB"];
  let step = 0;
  while (count >= 999.5 && step < 5) { count /= 1000; step += 1; }
  return `${count.toFixed(!step || count >= 99.95 ? 0 : count >= 9.995 ? 1 : 2)} ${units[step]}`;
};
const count = (list) => {
  const chosen = [...list.querySelectorAll("tbody [type=checkbox]:checked")];
  const bytes = chosen.reduce((sum, one) => sum + Number(one.dataset.size || 0), 0);
  list.querySelector(".bulk b").textContent = chosen.length ? `${chosen.length} selected` : "None selected";
  list.querySelector(".bulk output").textContent = bytes ? size(bytes) : "";
  for (const one of list.querySelectorAll(".bulk button")) one.disabled = !chosen.length;
};
const lists = () => document.querySelectorAll(".list:has(.bulk)"); // readers have no selection toolbar

addEventListener("DOMContentLoaded", () => {
  paint(theme);
  for (const one of document.querySelectorAll("time")) {
    one.title = one.textContent;
    one.textContent = new Date(one.dateTime).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
  }
  for (const one of document.querySelectorAll(".needs-script")) one.hidden = false;
});
const moment = (line) => { // the restore time selected on a volume's timeline, which ends now
  const shown = line.form.querySelector("output"), back = Math.round((line.max - line.value) / 60);
  const at = new Date(Date.parse(`${line.dataset.begin}Z`) + 1000 * line.value);
  const ago = back < 1 ? "just now" : back < 120 ? `${back} min ago` : `${Math.round(back / 60)} h ago`;
  shown.textContent = `${at.toLocaleString([], { dateStyle: "medium", timeStyle: "medium" })}, ${ago}`;
};
addEventListener("input", (event) => { if (event.target.matches("[data-begin]")) moment(event.target); });
addEventListener("pageshow", () => document.querySelectorAll("[data-begin]").forEach(moment));
addEventListener("pageshow", () => lists().forEach(count)); // back navigation preserves checked boxes
addEventListener("click", (event) => {
  if (event.target.closest("[data-theme-switch]")) {
    theme = themes[(themes.indexOf(theme) + 1) % 3];
    kept.setItem("theme", theme);
    paint(theme);
  }
  const copy = event.target.closest("[data-copy]");
  if (copy) {
    const shown = [...copy.closest(".cmd").querySelectorAll("pre")].find((one) => one.offsetParent);
    const done = () => { copy.textContent = "Copied"; };
    if (navigator.clipboard) navigator.clipboard.writeText(shown.textContent).then(done);
    else { getSelection().selectAllChildren(shown); if (document.execCommand("copy")) done(); } // fallback for pages served over plain HTTP
  }
  if (event.target.matches("[data-clear]")) {
    const list = event.target.closest(".list");
    for (const one of list.querySelectorAll("[type=checkbox]:checked")) one.checked = false;
    count(list);
  }
});
// Arrow keys change a closed select at every step, so navigate only on Enter, and reset on blur.
let stepping = false;
addEventListener("keydown", (event) => {
  stepping = !event.altKey && !["Enter", " "].includes(event.key);
  if (event.key === "Enter" && event.target.matches("[data-go]") && !event.target.selectedOptions[0].defaultSelected) event.target.form.requestSubmit();
});
for (const kind of ["keyup", "pointerdown"]) addEventListener(kind, () => { stepping = false; });
addEventListener("focusout", (event) => { if (event.target.matches?.("[data-go]")) event.target.form.reset(); });
addEventListener("change", (event) => {
  if (event.target.matches("[data-go]") && !stepping) event.target.form.requestSubmit();
  const list = event.target.closest(".list");
  if (!list || event.target.type !== "checkbox") return;
  if (event.target.closest("thead")) for (const one of list.querySelectorAll("tbody [type=checkbox]")) one.checked = event.target.checked;
  count(list);
});
const shownIn = () => document.body.dataset.mark; // script requests identify the page's session, as forms do
// WebKit caches pages for back navigation despite no-store. Show them again only to the same session.
addEventListener("pagehide", (event) => { if (event.persisted && shownIn()) document.body.hidden = true; });
addEventListener("pageshow", async (event) => {
  if (!event.persisted || !shownIn()) return;
  const answer = await fetch(`${document.querySelector(".who").href}?shown_in=${shownIn()}`, { redirect: "manual" }).catch(() => null);
  if (answer?.ok) document.body.hidden = false; else location.replace(document.querySelector(".brand").href);
});
// Long operations run in steps, each with a progress page. A short delay lets the user stop them.
addEventListener("DOMContentLoaded", () => {
  const form = document.querySelector("form[data-goes-on]");
  if (!form) return;
  const timer = setTimeout(() => form.requestSubmit(), 200);
  addEventListener("beforeunload", () => clearTimeout(timer));
});
let went = -9999;
addEventListener("keydown", (event) => {
  if (event.target.matches("input, textarea, select") || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === "/") { event.preventDefault(); document.querySelector(".find")?.focus(); }
  if (event.key === "?") document.getElementById("keys")?.togglePopover();
  if (event.timeStamp - went < 3000) document.querySelector(`[data-key="${CSS.escape(event.key)}"]`)?.click();
  went = event.key === "g" ? event.timeStamp : -9999;
});
// Hovering over a disk highlights its partitions.
const light = (event) => {
  const name = event.target.closest?.("tr[data-dev]")?.dataset.dev;
  for (const one of document.querySelectorAll(".ring [data-dev]")) one.classList.toggle("on", one.dataset.dev === name);
};
addEventListener("pointerover", light);
// Refresh live sections while the page is visible and no field in them is being edited.
const follow = async () => {
  const shown = document.querySelector("[data-live]");
  if (!shown || document.hidden || shown.contains(document.activeElement)) return;
  const answer = await fetch(location.href).catch(() => null);
  if (!answer?.ok) return;
  if (answer.redirected) { location.reload(); return; } // the session has ended
  const found = new DOMParser().parseFromString(await answer.text(), "text/html").getElementById("live");
  if (found && !shown.contains(document.activeElement)) shown.replaceWith(found);
};
addEventListener("DOMContentLoaded", () => setInterval(follow, 2000));
// Reload a page with an operation in progress, unless the user is editing, selecting or navigating away.
const changed = (one) => (one.options ? one.selectedIndex !== Math.max(0, [...one.options].findIndex((option) => option.defaultSelected))
  : one.type === "checkbox" ? one.checked !== one.defaultChecked : one.value !== one.defaultValue);
const touched = new Set();
addEventListener("input", (event) => touched.add(event.target));
addEventListener("DOMContentLoaded", () => {
  const seconds = document.querySelector("meta[name=again]")?.content;
  if (!seconds) return;
  const timer = setInterval(() => {
    const writes = document.activeElement.matches("input:not([type=checkbox], [type=radio]), textarea, select");
    if (!writes && ![...touched].some(changed) && getSelection().isCollapsed) location.reload();
  }, 1000 * seconds);
  addEventListener("beforeunload", () => clearInterval(timer));
});
