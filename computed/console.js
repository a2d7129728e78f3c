// Joins the page to the machine named by the token in the page's own address; noVNC does the rest.
import RFB from "./core/rfb.js";

const state = document.getElementById("state");
const given = new URLSearchParams(window.location.search);
const path = given.get("path") || `?token=${encodeURIComponent(given.get("token") || "")}`;
const token = new URLSearchParams(path.slice(path.indexOf("?"))).get("token") || "";
const place = new URL("vnc", window.location.href);
place.protocol = place.protocol === "https:" ? "wss:" : "ws:";
place.search = `?token=${encodeURIComponent(token)}`;
// The optional URL fragment has the server's name and the path of a page to return to.
const labels = new URLSearchParams(window.location.hash.slice(1));
if (labels.get("title")) {
  document.getElementById("title").textContent = labels.get("title");
  document.title = `Console of ${labels.get("title")}`;
}
if (/^(\/[\w-]+)+$/.test(labels.get("back") ?? "")) { // Only a plain path, so that the link cannot leave this site.
  Object.assign(document.getElementById("back"), { href: labels.get("back"), hidden: false });
}
const rfb = new RFB(document.getElementById("screen"), place.href, { wsProtocols: ["binary"] });
rfb.scaleViewport = true;
rfb.addEventListener("connect", () => { state.textContent = "connected"; });
rfb.addEventListener("disconnect", (event) => {
  state.textContent = event.detail.clean ? "disconnected" : "the console cannot be reached: ask for a new address";
});
document.getElementById("keys").addEventListener("click", () => rfb.sendCtrlAltDel());
