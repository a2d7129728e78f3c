// Uploads on the bucket page: dropped or selected files, in parallel, with multipart upload for large files.
// An interrupted upload resumes when the same file is selected again. Data goes directly to the object store.
const drop = document.getElementById("drop"), tray = document.getElementById("tray"), work = document.getElementById("work");
const waiting = tray.querySelector("[role=alert]"), unreached = document.getElementById("unreached"), ofTab = storage("sessionStorage");
const { place } = drop.dataset, prefix = decodeURIComponent(drop.dataset.prefix);
const AT_ONCE = 4, TRIES = 6, ROWS = 100, PART = 16 * 2 ** 20, PARTS = 1000;
const SVG = "http://www.w3.org/2000/svg";
const files = [], going = new Set();
let workers = 0, stopped = false, done = 0, failed = 0, known = 0, sent = 0, wanted = 0, told = 0;

const pause = (seconds) => new Promise((resolve) => { setTimeout(resolve, seconds * 1000); });
const start = (file, count) => file.slice(0, count).arrayBuffer().catch(() => { throw new Error("the file has changed or cannot be read"); });

// -- requests: signed on demand, or in advance and again if the signature is rejected

let asked = [];
const sign = (method, name, query = {}) => new Promise((resolve, reject) => {
  asked.push({ method, name, query, resolve, reject });
  if (asked.length === 1) setTimeout(flush, 5);
});
const flush = async () => {
  const batch = asked.splice(0, 100);
  if (asked.length) setTimeout(flush, 0);
  try {
    const body = JSON.stringify(batch.map(({ method, name, query }) => ({ method, name, query })));
    let answer;
    for (;;) { // wait while the session has ended or belongs to another user or project
      answer = await fetch(`${place}/sign?shown_in=${shownIn()}`, { method: "POST", headers: { "Content-Type": "application/json" }, body });
      waiting.hidden = stopped || ![401, 409].includes(answer.status);
      if (waiting.hidden) break;
      await pause(2);
    }
    if (!answer.ok) throw new Error(`the console returned ${answer.status}`);
    const urls = await answer.json();
    batch.forEach((one, index) => one.resolve(urls[index]));
  } catch (error) { for (const one of batch) one.reject(error); }
};
const once = (url, method, body, type, moved) => new Promise((resolve, reject) => {
  if (stopped && method !== "DELETE") throw new Error("cancelled"); // cancelled while waiting for a signature or a retry
  const request = new XMLHttpRequest();
  going.add(request);
  request.open(method, url);
  if (type) request.setRequestHeader("Content-Type", type);
  if (moved) request.upload.onprogress = (event) => moved(event.loaded);
  request.onloadend = () => {
    going.delete(request);
    if (request.status) unreached.hidden = true;
    if (request.status >= 200 && request.status < 300) resolve(request);
    else reject(Object.assign(new Error((request.responseText && request.responseXML?.querySelector("Message")?.textContent) || "the object store cannot be reached"), { status: request.status }));
  };
  request.send(body);
});
const ask = async (method, name, query, { body = null, type = "", moved, url = "" } = {}) => {
  for (let tried = 1; ; tried += 1) {
    try { return await once(url || await sign(method, name, query), method, body, type, moved); } catch (error) {
      moved?.(0);
      if (url && error.status === 403) return ask(method, name, query, { body, type, moved });
      if (error.status === 0 && !stopped) { // browsers do not report the cause
        if (body instanceof Blob) await start(body, 1);
        unreached.hidden = false;
      }
      if (stopped || tried === TRIES || (error.status >= 400 && error.status < 500 && error.status !== 408)) throw error;
      await pause(Math.min(30, 2 ** tried));
    }
  }
};

// -- one file

// The tab records each uploaded file and its ETag until the whole batch is complete.
const memoryOf = ({ file, name }) => `upload ${place} ${name} ${file.size} ${file.lastModified}`;
const remember = (one, tag) => {
  try { ofTab.setItem(memoryOf(one), tag); } catch (error) { if (error.name !== "QuotaExceededError") throw error; } // unrecorded files are uploaded again
};
const isThere = async (one) => {
  const tag = ofTab.getItem(memoryOf(one));
  if (!tag) return false;
  const answer = await ask("HEAD", one.name, {}).catch((error) => { if (!error.status) throw error; });
  return answer?.getResponseHeader("ETag") === tag;
};
const ahead = async (one) => { // small files are signed in batches of 100, at most ten minutes in advance
  if (!(performance.now() < one.until)) for (const next of [one, ...files.slice(0, 99)]) {
    if (next.file.size > PART || performance.now() < next.until) continue;
    next.url = sign("PUT", next.name).catch(() => "");
    next.until = performance.now() + 600000;
  }
  return one.url;
};
const typeOf = async (file) => { // without a UTF-8 charset, browsers display linked text in the wrong encoding
  if (!file.type.startsWith("text/")) return file.type || "application/octet-stream";
  const text = new TextDecoder("utf-8").decode(await start(file, 65536), { stream: true });
  return /[^\0-\x7f]/.test(text) && !text.includes("\ufffd") ? `${file.type}; charset=utf-8` : file.type;
};
const store = async (one, moved) => {
  if (one.error) throw new Error(`the file cannot be read (${one.error.name})`);
  const { file, name } = one, type = await typeOf(file);
  if (await isThere(one)) { moved(file.size); return; }
  if (file.size <= PART) { remember(one, (await ask("PUT", name, {}, { body: file, type, moved, url: await ahead(one) })).getResponseHeader("ETag")); return; }
  const step = Math.max(PART, Math.ceil(file.size / PARTS));
  const memory = memoryOf(one);
  let id = kept.getItem(memory);
  const there = new Map();
  if (id) {
    try {
      const listed = await ask("GET", name, { uploadId: id });
      for (const one of listed.responseXML.querySelectorAll("Part")) there.set(Number(one.querySelector("PartNumber").textContent), one.querySelector("ETag").textContent);
    } catch (error) { if (error.status !== 404) throw error; id = null; }
  }
  if (!id) {
    id = (await ask("POST", name, { uploads: "" }, { type })).responseXML.querySelector("UploadId").textContent;
    kept.setItem(memory, id);
  }
  const numbers = Array.from({ length: Math.ceil(file.size / step) }, (_, index) => index + 1);
  const bytes = new Map(numbers.map((number) => [number, there.has(number) ? Math.min(step, file.size - (number - 1) * step) : 0]));
  const tell = () => moved([...bytes.values()].reduce((sum, one) => sum + one, 0));
  tell();
  const left = numbers.filter((number) => !there.has(number));
  // Sign all remaining requests now, so that the upload survives the end of the session.
  const early = (method, query) => sign(method, name, { ...query, uploadId: id }).catch(() => "");
  const urls = new Map(left.map((number) => [number, early("PUT", { partNumber: String(number) })])), toEnd = early("POST"), toCancel = early("DELETE");
  const next = async () => {
    while (left.length && !stopped) {
      const number = left.shift();
      const body = file.slice((number - 1) * step, number * step);
      const answer = await ask("PUT", name, { partNumber: String(number), uploadId: id }, { body, url: await urls.get(number), moved: (count) => { bytes.set(number, count); tell(); } })
        .catch((error) => { left.length = 0; throw error; });
      there.set(number, answer.getResponseHeader("ETag"));
    }
  };
  const ends = await Promise.allSettled(Array.from({ length: AT_ONCE }, next));
  if (stopped) { await ask("DELETE", name, { uploadId: id }, { url: await toCancel }); kept.removeItem(memory); throw new Error("cancelled"); }
  for (const end of ends) if (end.status === "rejected") throw end.reason;
  const parts = numbers.map((number) => `<Part><PartNumber>${number}</PartNumber><ETag>${there.get(number)}</ETag></Part>`).join("");
  const answer = await ask("POST", name, { uploadId: id }, { body: `<CompleteMultipartUpload>${parts}</CompleteMultipartUpload>`, type: "application/xml", url: await toEnd });
  if (!answer.responseXML?.querySelector("CompleteMultipartUploadResult")) throw new Error("the object store did not complete the upload");
  kept.removeItem(memory);
  remember(one, answer.responseXML.querySelector("ETag").textContent);
};

// -- the tray: at most a hundred rows, sums for the rest

const row = (name) => {
  const body = tray.querySelector("tbody");
  while (body.rows.length >= ROWS) (body.querySelector("tr.over:not(:has(.bad))") ?? body.querySelector("tr.over") ?? body.rows[0]).remove();
  const line = body.insertRow(), first = line.insertCell(), note = line.insertCell();
  const bar = document.createElementNS(SVG, "svg"), fill = document.createElementNS(SVG, "rect");
  bar.setAttribute("viewBox", "0 0 100 6"); bar.setAttribute("preserveAspectRatio", "none"); bar.classList.add("bar");
  fill.setAttribute("height", "6"); fill.setAttribute("width", "0"); fill.classList.add("new");
  bar.append(fill); first.className = "grow"; first.title = name; first.append(name, bar); note.className = "n soft";
  return {
    share(part) { fill.setAttribute("width", String(100 * part)); note.textContent = `${Math.floor(100 * part)} %`; },
    end(text, bad) { bar.remove(); note.textContent = text; line.className = "over"; if (bad) { note.className = "n bad"; note.title = text; } },
  };
};
const sum = () => {
  told = performance.now();
  const text = known ? `${done.toLocaleString()} of ${known.toLocaleString()} stored${failed ? `, ${failed} failed` : ""}` : "";
  tray.querySelector("header span").textContent = `${text}, ${size(sent)} of ${size(wanted)}`;
  work.textContent = workers ? `Uploading: ${text}` : text;
};
const run = async () => {
  workers += 1;
  while (files.length && !stopped) {
    const one = files.shift(), { file, name } = one, shown = row(name.slice(prefix.length));
    let before = 0;
    const moved = (count) => { sent += count - before; before = count; shown.share(file.size ? count / file.size : 1); if (performance.now() - told > 300) sum(); };
    try { await store(one, moved); done += 1; shown.end("stored"); } catch (error) { failed += 1; shown.end(stopped ? "cancelled" : error.message, !stopped); }
    sum();
  }
  workers -= 1;
  sum();
  if (workers || failed || stopped) return;
  for (const key of Object.keys(ofTab)) if (key.startsWith(`upload ${place} `)) ofTab.removeItem(key);
  ofTab.setItem("uploaded", work.textContent); // shown after the page reloads
  location.reload();
};
const add = (chosen) => {
  if (!chosen.length) { if (!workers) work.textContent = "The selection contains no files."; return; }
  stopped = false;
  tray.hidden = false;
  for (const one of chosen) { files.push(one); wanted += one.file.size; } // spreading could exceed the argument limit
  known += chosen.length;
  for (let free = Math.min(AT_ONCE - workers, files.length); free > 0; free -= 1) run();
  sum();
};

// -- file sources

const below = async (entry, path) => { // an unreadable entry fails on its own and does not block other files
  const name = path + entry.name, found = [];
  try {
    if (entry.isFile) return [{ file: await new Promise((resolve, reject) => { entry.file(resolve, reject); }), name }];
    for (const reader = entry.createReader(); ;) {
      const some = await new Promise((resolve, reject) => { reader.readEntries(resolve, reject); });
      if (!some.length) return found;
      for (const one of some) for (const file of await below(one, `${name}/`)) found.push(file);
    }
  } catch (error) { return [...found, { file: new Blob(), name, error }]; }
};
drop.addEventListener("change", (event) => {
  add([...event.target.files].map((file) => ({ file, name: prefix + (file.webkitRelativePath || file.name) })));
  event.target.value = "";
});
let over = 0;
addEventListener("dragenter", () => { over += 1; document.body.classList.add("dropping"); });
addEventListener("dragleave", () => { over -= 1; if (!over) document.body.classList.remove("dropping"); });
addEventListener("dragover", (event) => event.preventDefault());
addEventListener("drop", async (event) => {
  event.preventDefault();
  over = 0;
  document.body.classList.remove("dropping");
  const entries = [...event.dataTransfer.items].map((one) => one.webkitGetAsEntry()).filter(Boolean);
  for (const entry of entries) add(await below(entry, prefix));
});
work.textContent = ofTab.getItem("uploaded") ?? "";
ofTab.removeItem("uploaded");
tray.querySelector("[data-stop]").addEventListener("click", () => { stopped = true; for (const one of files.splice(0)) { known -= 1; wanted -= one.file.size; } for (const one of going) one.abort(); sum(); });
// Navigation aborts uploads, so links open in a new tab during an upload. So do downloads, because Firefox aborts requests on those too.
const ways = document.querySelectorAll("a:not([target], [href^='#']), form[role=search]");
for (const way of ways) way.addEventListener(way.href ? "click" : "submit", () => { way.target = workers ? "_blank" : ""; });
addEventListener("beforeunload", (event) => { if (workers) event.preventDefault(); });
