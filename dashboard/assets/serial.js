// Serial console as scrolling text. Only the last line changes. Guest output is treated as plain text, and terminal queries get no reply.
const LINES_MAX = 2000, COLUMNS_MAX = 1000, SEQUENCE_MAX = 256, PIECE = 4096, REFUSED = 1008;
const KEYS = { Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", ArrowUp: "\x1b[A", ArrowDown: "\x1b[B", ArrowRight: "\x1b[C", ArrowLeft: "\x1b[D", Home: "\x1b[H", End: "\x1b[F", Delete: "\x1b[3~" };
const WHOLE = /^\x1b(\[[ -?]*[^ -?]|[\]PX^_].*(\x07|\x1b\\)|[ -/]+[^ -/]|[^ -/[\]PX^_])$/su; // sequences of ECMA-48

export class Terminal {
  ended = []; // completed lines that are not rendered yet
  line = [];
  column = 0;
  #sequence = "";

  write(text) {
    for (const one of text) {
      if (one === "\n" || this.#sequence.length > SEQUENCE_MAX) this.#sequence = ""; // limits the output that an unterminated sequence can hide
      if (this.#sequence || one === "\x1b") this.#escape(one);
      else if (one === "\n") this.#next();
      else if (one === "\r") this.column = 0;
      else if (one === "\b") this.#go(this.column - 1);
      else if (one === "\t") this.#go(this.column + 8 - this.column % 8);
      else if (!/\p{Cc}/u.test(one)) this.#put(one);
    }
    this.ended = this.ended.slice(-LINES_MAX);
  }

  #go(column) { this.column = Math.max(0, Math.min(column, COLUMNS_MAX - 1)); }

  #next() {
    this.ended.push(this.line.join(""));
    this.line = [];
    this.column = 0;
  }

  #put(one) {
    while (this.line.length < this.column) this.line.push(" ");
    this.line[this.column++] = one;
    if (this.column === COLUMNS_MAX) this.#next();
  }

  #escape(one) { // handles only the sequences that shells use for line editing
    this.#sequence += one;
    if (!WHOLE.test(this.#sequence)) return;
    const [, given, kind] = /^\x1b\[(\d*)(.)$/.exec(this.#sequence) ?? [];
    const mode = Number(given), steps = Math.min(mode || 1, COLUMNS_MAX);
    this.#sequence = "";
    if (kind === "C") this.#go(this.column + steps);
    else if (kind === "D") this.#go(this.column - steps);
    else if (kind === "G") this.#go(steps - 1);
    else if (kind === "P") this.line.splice(this.column, steps);
    else if (kind === "@") this.line = this.line.toSpliced(this.column, 0, ...Array(steps).fill(" ")).slice(0, COLUMNS_MAX);
    else if (kind === "K" && mode === 1) this.line.fill(" ", 0, this.column + 1);
    else if (kind === "K" || kind === "J") this.line.splice(mode ? 0 : this.column);
  }
}

const box = document.getElementById("serial"), state = document.getElementById("state"), again = document.getElementById("again");
const shown = box.querySelector("pre"), typed = box.querySelector("textarea"), [past, before, cursor, after] = shown.children;
const terminal = new Terminal(), decoder = new TextDecoder(), socket = new WebSocket(box.dataset.line, "binary");
let drawing = false, lastKey = "";

const draw = () => {
  const follows = shown.scrollHeight - shown.scrollTop - shown.clientHeight < 24, { line, column } = terminal;
  drawing = false;
  past.append(...terminal.ended.splice(0).map((one) => `${one}\n`));
  for (let more = past.childNodes.length - LINES_MAX; more > 0; more--) past.firstChild.remove();
  before.textContent = line.slice(0, column).join("") + " ".repeat(Math.max(0, column - line.length));
  cursor.textContent = line[column] ?? " ";
  after.textContent = line.slice(column + 1).join("");
  if (follows) shown.scrollTop = shown.scrollHeight;
};
const write = (text) => {
  terminal.write(text);
  if (!drawing) requestAnimationFrame(draw);
  drawing = true;
};
const send = (text) => {
  const bytes = new TextEncoder().encode(text);
  for (let at = 0; at < bytes.length; at += PIECE) socket.send(bytes.subarray(at, at + PIECE));
  shown.scrollTop = shown.scrollHeight;
};
const sendTyped = (event) => { // receives text from keyboards, on-screen keyboards and the clipboard
  if (event.isComposing) return;
  send(typed.value.replaceAll("\n", "\r"));
  typed.value = "";
};
const codeOf = ({ key, ctrlKey, altKey, shiftKey, metaKey }) => {
  if (altKey || metaKey) return undefined;
  if (key === "Tab" && (shiftKey || lastKey === "Escape")) return undefined; // these keys leave the terminal
  if (!ctrlKey) return KEYS[key];
  return !shiftKey && /^[a-uw-z[\\\]]$/i.test(key) ? String.fromCharCode(key.charCodeAt(0) & 31) : undefined; // Ctrl-V pastes
};

write(past.textContent);
past.replaceChildren();
socket.binaryType = "arraybuffer";
socket.addEventListener("message", (event) => write(decoder.decode(event.data, { stream: true })));
socket.addEventListener("open", () => {
  state.textContent = "Connected";
  state.className = "is";
  typed.disabled = false;
  typed.focus();
});
socket.addEventListener("close", (event) => {
  state.textContent = `Disconnected${event.code === REFUSED ? ": the server is stopped, another client is connected, or your session has ended" : ""}.`;
  state.className = "is off";
  again.hidden = false;
  if (document.activeElement === typed) shown.focus(); // not the button: the next Enter was meant for the guest
  typed.disabled = true;
});
addEventListener("pagehide", () => socket.close()); // the serial port accepts one client at a time
typed.addEventListener("keydown", (event) => {
  const code = event.isComposing ? undefined : codeOf(event);
  lastKey = event.key;
  if (!code) return;
  event.preventDefault();
  send(code);
});
for (const kind of ["input", "compositionend"]) typed.addEventListener(kind, sendTyped);
shown.addEventListener("click", () => { if (getSelection().isCollapsed) typed.focus(); });
