// Uploads on the bucket page: dropped or selected files, in parallel, with multipart upload for large files.
// An interrupted upload resumes when the same file is selected again. Data goes directly to the object store.
const drop = document.getElementById("drop"), tray = document.getElementById("tray"), taskStatus = document.getElementById("work");
const sessionNotice = tray.querySelector("[role=alert]"), unreachableNotice = document.getElementById("unreached"), sessionStore = storage("sessionStorage");
const { place: bucketUrl } = drop.dataset, prefix = decodeURIComponent(drop.dataset.prefix);
const CONCURRENCY = 4, ATTEMPTS_MAX = 6, ROWS_MAX = 100, PART_BYTES = 16 * 2 ** 20, PARTS_MAX = 1000;
const SVG = "http://www.w3.org/2000/svg";
const conflictNotice = document.getElementById("conflicts");
const files = [], conflicts = [], activeRequests = new Set();
let workers = 0, stopped = false, done = 0, failed = 0, skipped = 0, fileCount = 0, sentBytes = 0, totalBytes = 0, lastSummaryTime = 0;

const pause = (seconds) => new Promise((resolve) => { setTimeout(resolve, seconds * 1000); });
const readHead = (file, count) => file.slice(0, count).arrayBuffer().catch(() => { throw new Error("the file has changed or cannot be read"); });

// -- requests: signed on demand, or in advance and again if the signature is rejected

let signQueue = [];
const sign = (method, name, query = {}) => new Promise((resolve, reject) => {
  signQueue.push({ method, name, query, resolve, reject });
  if (signQueue.length === 1) setTimeout(flush, 5);
});
const flush = async () => {
  const batch = signQueue.splice(0, 100);
  if (signQueue.length) setTimeout(flush, 0);
  try {
    const body = JSON.stringify(batch.map(({ method, name, query }) => ({ method, name, query })));
    let response;
    for (;;) { // wait while the session has ended or belongs to another user or project
      response = await fetch(`${bucketUrl}/sign?shown_in=${sessionMark()}`, { method: "POST", headers: { "Content-Type": "application/json" }, body });
      sessionNotice.hidden = stopped || ![401, 409].includes(response.status);
      if (sessionNotice.hidden) break;
      await pause(2);
    }
    if (!response.ok) throw new Error(`the console returned ${response.status}`);
    const urls = await response.json();
    batch.forEach((pending, index) => pending.resolve(urls[index]));
  } catch (error) { for (const pending of batch) pending.reject(error); }
};
const sendRequest = (url, method, body, type, onProgress, createOnly) => new Promise((resolve, reject) => {
  if (stopped && method !== "DELETE") throw new Error("cancelled"); // cancelled while waiting for a signature or a retry
  const request = new XMLHttpRequest();
  activeRequests.add(request);
  request.open(method, url);
  if (type) request.setRequestHeader("Content-Type", type);
  if (createOnly) request.setRequestHeader("If-None-Match", "*"); // the store returns 412 instead of replacing an object
  if (onProgress) request.upload.onprogress = (event) => onProgress(event.loaded);
  request.onloadend = () => {
    activeRequests.delete(request);
    if (request.status) unreachableNotice.hidden = true;
    if (request.status >= 200 && request.status < 300) resolve(request);
    else reject(Object.assign(new Error((request.responseText && request.responseXML?.querySelector("Message")?.textContent) || "the object store cannot be reached"), { status: request.status }));
  };
  request.send(body);
});
const requestWithRetries = async (method, name, query, { body = null, type = "", onProgress, url = "", createOnly = false } = {}) => {
  for (let attempt = 1; ; attempt += 1) {
    try { return await sendRequest(url || await sign(method, name, query), method, body, type, onProgress, createOnly); } catch (error) {
      onProgress?.(0);
      if (url && error.status === 403) return requestWithRetries(method, name, query, { body, type, onProgress, createOnly });
      if (error.status === 0 && !stopped) { // browsers do not report the cause
        if (body instanceof Blob) await readHead(body, 1);
        unreachableNotice.hidden = false;
      }
      if (stopped || attempt === ATTEMPTS_MAX || (error.status >= 400 && error.status < 500 && error.status !== 408)) throw error;
      await pause(Math.min(30, 2 ** attempt));
    }
  }
};

// -- one file

// The tab records each uploaded file and its ETag until the whole batch is complete.
const storageKey = ({ file, name }) => `upload ${bucketUrl} ${name} ${file.size} ${file.lastModified}`;
const recordUpload = (upload, tag) => {
  try { sessionStore.setItem(storageKey(upload), tag); } catch (error) { if (error.name !== "QuotaExceededError") throw error; } // unrecorded files are uploaded again
};
const isUploaded = async (upload) => {
  const tag = sessionStore.getItem(storageKey(upload));
  if (!tag) return false;
  const response = await requestWithRetries("HEAD", upload.name, {}).catch((error) => { if (!error.status) throw error; });
  return response?.getResponseHeader("ETag") === tag;
};
const presignedUrl = async (upload) => { // small files are signed in batches of 100, at most ten minutes in advance
  if (!(performance.now() < upload.until)) for (const next of [upload, ...files.slice(0, 99)]) {
    if (next.file.size > PART_BYTES || performance.now() < next.until) continue;
    next.url = sign("PUT", next.name).catch(() => "");
    next.until = performance.now() + 600000;
  }
  return upload.url;
};
const contentType = async (file) => { // without a UTF-8 charset, browsers display linked text in the wrong encoding
  if (!file.type.startsWith("text/")) return file.type || "application/octet-stream";
  const text = new TextDecoder("utf-8").decode(await readHead(file, 65536), { stream: true });
  return /[^\0-\x7f]/.test(text) && !text.includes("\ufffd") ? `${file.type}; charset=utf-8` : file.type;
};
const uploadFile = async (upload, onProgress) => {
  if (upload.error) throw new Error(`the file cannot be read (${upload.error.name})`);
  const { file, name } = upload, type = await contentType(file), createOnly = !upload.replaces;
  if (await isUploaded(upload)) { onProgress(file.size); return; }
  if (file.size <= PART_BYTES) { recordUpload(upload, (await requestWithRetries("PUT", name, {}, { body: file, type, onProgress, createOnly, url: await presignedUrl(upload) })).getResponseHeader("ETag")); return; }
  const partSize = Math.max(PART_BYTES, Math.ceil(file.size / PARTS_MAX));
  const resumeKey = storageKey(upload);
  let id = localStore.getItem(resumeKey);
  const partEtags = new Map();
  if (id) {
    try {
      const listed = await requestWithRetries("GET", name, { uploadId: id });
      for (const part of listed.responseXML.querySelectorAll("Part")) partEtags.set(Number(part.querySelector("PartNumber").textContent), part.querySelector("ETag").textContent);
    } catch (error) { if (error.status !== 404) throw error; id = null; }
  }
  if (!id) {
    id = (await requestWithRetries("POST", name, { uploads: "" }, { type })).responseXML.querySelector("UploadId").textContent;
    localStore.setItem(resumeKey, id);
  }
  const numbers = Array.from({ length: Math.ceil(file.size / partSize) }, (_, index) => index + 1);
  const bytes = new Map(numbers.map((number) => [number, partEtags.has(number) ? Math.min(partSize, file.size - (number - 1) * partSize) : 0]));
  const reportProgress = () => onProgress([...bytes.values()].reduce((total, count) => total + count, 0));
  reportProgress();
  const remainingParts = numbers.filter((number) => !partEtags.has(number));
  // Sign all remaining requests now, so that the upload survives the end of the session.
  const signInAdvance = (method, query) => sign(method, name, { ...query, uploadId: id }).catch(() => "");
  const urls = new Map(remainingParts.map((number) => [number, signInAdvance("PUT", { partNumber: String(number) })])), completeUrl = signInAdvance("POST"), abortUrl = signInAdvance("DELETE");
  const uploadParts = async () => {
    while (remainingParts.length && !stopped) {
      const number = remainingParts.shift();
      const body = file.slice((number - 1) * partSize, number * partSize);
      const response = await requestWithRetries("PUT", name, { partNumber: String(number), uploadId: id }, { body, url: await urls.get(number), onProgress: (count) => { bytes.set(number, count); reportProgress(); } })
        .catch((error) => { remainingParts.length = 0; throw error; });
      partEtags.set(number, response.getResponseHeader("ETag"));
    }
  };
  const results = await Promise.allSettled(Array.from({ length: CONCURRENCY }, uploadParts));
  if (stopped) { await requestWithRetries("DELETE", name, { uploadId: id }, { url: await abortUrl }); localStore.removeItem(resumeKey); throw new Error("cancelled"); }
  for (const result of results) if (result.status === "rejected") throw result.reason;
  const parts = numbers.map((number) => `<Part><PartNumber>${number}</PartNumber><ETag>${partEtags.get(number)}</ETag></Part>`).join("");
  // After a conflict, the parts remain until the user decides.
  upload.discard = async () => { await requestWithRetries("DELETE", name, { uploadId: id }, { url: await abortUrl }); localStore.removeItem(resumeKey); };
  const response = await requestWithRetries("POST", name, { uploadId: id }, { body: `<CompleteMultipartUpload>${parts}</CompleteMultipartUpload>`, type: "application/xml", createOnly, url: await completeUrl });
  if (!response.responseXML?.querySelector("CompleteMultipartUploadResult")) throw new Error("the object store did not complete the upload");
  localStore.removeItem(resumeKey);
  recordUpload(upload, response.responseXML.querySelector("ETag").textContent);
};

// -- the tray: at most a hundred rows, sums for the rest

const addRow = (name) => {
  const body = tray.querySelector("tbody");
  while (body.rows.length >= ROWS_MAX) (body.querySelector("tr.over:not(:has(.bad))") ?? body.querySelector("tr.over") ?? body.rows[0]).remove();
  const line = body.insertRow(), first = line.insertCell(), note = line.insertCell();
  const bar = document.createElementNS(SVG, "svg"), fill = document.createElementNS(SVG, "rect");
  bar.setAttribute("viewBox", "0 0 100 6"); bar.setAttribute("preserveAspectRatio", "none"); bar.classList.add("bar");
  fill.setAttribute("height", "6"); fill.setAttribute("width", "0"); fill.classList.add("new");
  bar.append(fill); first.className = "grow"; first.title = name; first.append(name, bar); note.className = "n soft";
  return {
    remove() { line.remove(); },
    share(fraction) { fill.setAttribute("width", String(100 * fraction)); note.textContent = `${Math.floor(100 * fraction)} %`; },
    end(text, bad) { bar.remove(); note.textContent = text; line.className = "over"; if (bad) { note.className = "n bad"; note.title = text; } },
  };
};
const showSummary = () => {
  lastSummaryTime = performance.now();
  const text = fileCount ? `${done.toLocaleString()} of ${fileCount.toLocaleString()} stored${failed ? `, ${failed} failed` : ""}${skipped ? `, ${skipped} skipped` : ""}` : "";
  conflictNotice.hidden = !conflicts.length;
  conflictNotice.querySelector("b").textContent = conflicts.length === 1 ? `“${conflicts[0].name.slice(prefix.length)}” already exists.` : `${conflicts.length.toLocaleString()} objects already exist.`;
  tray.querySelector("header span").textContent = `${text}, ${size(sentBytes)} of ${size(totalBytes)}`;
  taskStatus.textContent = workers ? `Uploading: ${text}` : text;
};
const runWorker = async () => {
  workers += 1;
  while (files.length && !stopped) {
    const upload = files.shift(), { file, name } = upload, progressRow = addRow(name.slice(prefix.length));
    let previousBytes = 0;
    const onProgress = (count) => { sentBytes += count - previousBytes; previousBytes = count; progressRow.share(file.size ? count / file.size : 1); if (performance.now() - lastSummaryTime > 300) showSummary(); };
    try { await uploadFile(upload, onProgress); done += 1; progressRow.end("stored"); } catch (error) {
      if (error.status === 412) { onProgress(0); conflicts.push(Object.assign(upload, { progressRow })); progressRow.end("already exists"); } else { failed += 1; progressRow.end(stopped ? "cancelled" : error.message, !stopped); }
    }
    showSummary();
  }
  workers -= 1;
  reloadIfComplete();
};
const reloadIfComplete = () => {
  showSummary();
  if (workers || failed || stopped || conflicts.length) return;
  for (const key of Object.keys(sessionStore)) if (key.startsWith(`upload ${bucketUrl} `)) sessionStore.removeItem(key);
  sessionStore.setItem("uploaded", taskStatus.textContent); // shown after the page reloads
  location.reload();
};
const add = (uploads) => {
  if (!uploads.length) { if (!workers) taskStatus.textContent = "The selection contains no files."; return; }
  stopped = false;
  tray.hidden = false;
  for (const upload of uploads) { files.push(upload); totalBytes += upload.file.size; } // spreading could exceed the argument limit
  fileCount += uploads.length;
  for (let free = Math.min(CONCURRENCY - workers, files.length); free > 0; free -= 1) runWorker();
  showSummary();
};

const takeConflicts = () => { // removes them from the totals
  for (const { file } of conflicts) totalBytes -= file.size;
  return conflicts.splice(0);
};
conflictNotice.querySelector("[data-replace]").addEventListener("click", () => {
  fileCount -= conflicts.length;
  add(takeConflicts().map(({ file, name, progressRow }) => { progressRow.remove(); return { file, name, replaces: true }; }));
});
conflictNotice.querySelector("[data-skip]").addEventListener("click", async () => {
  const uploads = takeConflicts();
  skipped += uploads.length;
  workers += 1;
  showSummary();
  for (const { discard, progressRow } of uploads) {
    try { await discard?.(); progressRow.end("skipped"); } catch (error) { failed += 1; progressRow.end(error.message, true); }
  }
  workers -= 1;
  reloadIfComplete();
});

// -- file sources

const collectFiles = async (entry, path) => { // an unreadable entry fails on its own and does not block other files
  const name = path + entry.name, found = [];
  try {
    if (entry.isFile) return [{ file: await new Promise((resolve, reject) => { entry.file(resolve, reject); }), name }];
    for (const reader = entry.createReader(); ;) {
      const children = await new Promise((resolve, reject) => { reader.readEntries(resolve, reject); });
      if (!children.length) return found;
      for (const child of children) for (const file of await collectFiles(child, `${name}/`)) found.push(file);
    }
  } catch (error) { return [...found, { file: new Blob(), name, error }]; }
};
drop.addEventListener("change", (event) => {
  add([...event.target.files].map((file) => ({ file, name: prefix + (file.webkitRelativePath || file.name) })));
  event.target.value = "";
});
let dragDepth = 0;
addEventListener("dragenter", () => { dragDepth += 1; document.body.classList.add("dropping"); });
addEventListener("dragleave", () => { dragDepth -= 1; if (!dragDepth) document.body.classList.remove("dropping"); });
addEventListener("dragover", (event) => event.preventDefault());
addEventListener("drop", async (event) => {
  event.preventDefault();
  dragDepth = 0;
  document.body.classList.remove("dropping");
  const entries = [...event.dataTransfer.items].map((item) => item.webkitGetAsEntry()).filter(Boolean);
  for (const entry of entries) add(await collectFiles(entry, prefix));
});
taskStatus.textContent = sessionStore.getItem("uploaded") ?? "";
sessionStore.removeItem("uploaded");
tray.querySelector("[data-stop]").addEventListener("click", () => { stopped = true; for (const upload of files.splice(0)) { fileCount -= 1; totalBytes -= upload.file.size; } for (const request of activeRequests) request.abort(); showSummary(); });
// Navigation aborts uploads, so links open in a new tab during an upload. So do downloads, because Firefox aborts requests on those too.
const navigations = document.querySelectorAll("a:not([target], [href^='#']), form[role=search], form.list");
for (const navigation of navigations) navigation.addEventListener(navigation.href ? "click" : "submit", () => { navigation.target = workers || conflicts.length ? "_blank" : ""; });
addEventListener("beforeunload", (event) => { if (workers || conflicts.length) event.preventDefault(); });
