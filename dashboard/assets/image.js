// Image upload: detect the format from the first bytes, then stream the file to the image service.
const form = document.getElementById("upload"), why = document.getElementById("why"), work = document.getElementById("work");
const note = form.querySelector("output"), meter = form.querySelector(".meter"), button = form.querySelector("button");
const SIGNS = [["QFI\xfb", 0, "qcow2"], ["KDMV", 0, "vmdk"], ["vhdxfile", 0, "vhdx"], ["conectix", 0, "vhd"], ["<<< ", 0, "vdi"], ["CD001", 32769, "iso"]];
let going = false;

const format = async (file) => {
  for (const [sign, start, kind] of SIGNS) {
    const bytes = new Uint8Array(await file.slice(start, start + sign.length).arrayBuffer());
    if (String.fromCharCode(...bytes) === sign) return kind;
  }
  return file.name.toLowerCase().endsWith(".vhd") ? "vhd" : "raw"; // a fixed VHD has its signature at the end
};
const post = (place, fields) => fetch(place, { method: "POST", body: new URLSearchParams({ ...fields, shown_in: shownIn() }) });
const send = (place, file) => new Promise((resolve, reject) => {
  const request = new XMLHttpRequest();
  request.open("PUT", `${place}?shown_in=${shownIn()}`);
  request.upload.onprogress = (event) => {
    const share = file.size ? event.loaded / file.size : 1;
    meter.querySelector("rect").setAttribute("width", String(100 * share));
    note.textContent = share < 1 ? `${Math.floor(100 * share)} % of ${size(file.size)}` : "validating";
    work.textContent = `Uploading an image: ${Math.floor(100 * share)} %`;
  };
  request.onloadend = () => {
    if (request.status >= 200 && request.status < 300) { resolve(); return; }
    const said = request.getResponseHeader("Content-Type")?.startsWith("text/plain") ? request.responseText : "";
    reject(new Error(said || (request.status === 401 ? "Your session has ended. Log in again in another tab." : "The cloud cannot be reached.")));
  };
  request.send(file);
});

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const file = form.elements.file.files[0];
  let made = "";
  going = button.disabled = true;
  why.hidden = true;
  meter.hidden = false;
  try {
    const answer = await post(form.action, { name: form.elements.name.value || file.name, format: form.elements.format.value || await format(file) });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    if (!answer.ok) throw new Error(page.querySelector("[role=alert]")?.textContent || `The console returned ${answer.status}.`);
    made = answer.url;
    await send(`${made}/file`, file);
    going = false;
    location.assign(made);
  } catch (error) {
    if (made) await post(`${form.action}/delete`, { image: made.split("/").pop(), sure: "yes" }).catch(() => {});
    going = button.disabled = false;
    why.textContent = error.message;
    why.hidden = false;
    meter.hidden = true;
    note.textContent = work.textContent = "";
  }
});
addEventListener("beforeunload", (event) => { if (going) event.preventDefault(); });
