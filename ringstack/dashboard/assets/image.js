// Image upload: detect the format from the first bytes, then stream the file to the image service.
const form = document.getElementById("upload"), errorNotice = document.getElementById("why"), taskStatus = document.getElementById("work");
const progressText = form.querySelector("output"), meter = form.querySelector(".meter"), button = form.querySelector("button");
const SIGNATURES = [["QFI\xfb", 0, "qcow2"], ["KDMV", 0, "vmdk"], ["vhdxfile", 0, "vhdx"], ["conectix", 0, "vhd"], ["<<< ", 0, "vdi"], ["CD001", 32769, "iso"]];
let isUploading = false;

const detectFormat = async (file) => {
  for (const [signature, start, kind] of SIGNATURES) {
    const bytes = new Uint8Array(await file.slice(start, start + signature.length).arrayBuffer());
    if (String.fromCharCode(...bytes) === signature) return kind;
  }
  return file.name.toLowerCase().endsWith(".vhd") ? "vhd" : "raw"; // a fixed VHD has its signature at the end
};
const post = (url, fields) => fetch(url, { method: "POST", body: new URLSearchParams({ ...fields, shown_in: sessionMark() }) });
const send = (url, file) => new Promise((resolve, reject) => {
  const request = new XMLHttpRequest();
  request.open("PUT", `${url}?shown_in=${sessionMark()}`);
  request.upload.onprogress = (event) => {
    const fraction = file.size ? event.loaded / file.size : 1;
    meter.querySelector("rect").setAttribute("width", String(100 * fraction));
    progressText.textContent = fraction < 1 ? `${Math.floor(100 * fraction)} % of ${size(file.size)}` : "validating";
    taskStatus.textContent = `Uploading an image: ${Math.floor(100 * fraction)} %`;
  };
  request.onloadend = () => {
    if (request.status >= 200 && request.status < 300) { resolve(); return; }
    const errorText = request.getResponseHeader("Content-Type")?.startsWith("text/plain") ? request.responseText : "";
    reject(new Error(errorText || (request.status === 401 ? "Your session has ended. Log in again in another tab." : "The cloud cannot be reached.")));
  };
  request.send(file);
});

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  const file = form.elements.file.files[0];
  let imageUrl = "";
  isUploading = button.disabled = true;
  errorNotice.hidden = true;
  meter.hidden = false;
  try {
    const response = await post(form.action, { name: form.elements.name.value || file.name, format: form.elements.format.value || await detectFormat(file) });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok) throw new Error(page.querySelector("[role=alert]")?.textContent || `The console returned ${response.status}.`);
    imageUrl = response.url;
    await send(`${imageUrl}/file`, file);
    isUploading = false;
    location.assign(imageUrl);
  } catch (error) {
    if (imageUrl) await post(`${form.action}/delete`, { image: imageUrl.split("/").pop(), sure: "yes" }).catch(() => {});
    isUploading = button.disabled = false;
    errorNotice.textContent = error.message;
    errorNotice.hidden = false;
    meter.hidden = true;
    progressText.textContent = taskStatus.textContent = "";
  }
});
addEventListener("beforeunload", (event) => { if (isUploading) event.preventDefault(); });
