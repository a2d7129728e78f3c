// Serial console as scrolling text. Only the last line changes. Guest output is treated as plain text, and terminal queries get no reply.
const LINES_MAX = 2000, COLUMNS_MAX = 1000, SEQUENCE_MAX = 256, CHUNK_BYTES = 4096, POLICY_VIOLATION = 1008;
const KEYS = { Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", ArrowUp: "\x1b[A", ArrowDown: "\x1b[B", ArrowRight: "\x1b[C", ArrowLeft: "\x1b[D", Home: "\x1b[H", End: "\x1b[F", Delete: "\x1b[3~" };
const COMPLETE_SEQUENCE = /^\x1b(\[[ -?]*[^ -?]|[\]PX^_].*(\x07|\x1b\\)|[ -/]+[^ -/]|[^ -/[\]PX^_])$/su; // sequences of ECMA-48

export class Terminal {
  ended = []; // completed lines that are not rendered yet
  line = [];
  column = 0;
  #sequence = "";

  write(text) {
    for (const char of text) {
      if (char === "\n" || this.#sequence.length > SEQUENCE_MAX) this.#sequence = ""; // limits the output that an unterminated sequence can hide
      if (this.#sequence || char === "\x1b") this.#escape(char);
      else if (char === "\n") this.#newLine();
      else if (char === "\r") this.column = 0;
      else if (char === "\b") this.#moveCursor(this.column - 1);
      else if (char === "\t") this.#moveCursor(this.column + 8 - this.column % 8);
      else if (!/\p{Cc}/u.test(char)) this.#put(char);
    }
    this.ended = this.ended.slice(-LINES_MAX);
  }

  #moveCursor(column) { this.column = Math.max(0, Math.min(column, COLUMNS_MAX - 1)); }

  #newLine() {
    this.ended.push(this.line.join(""));
    this.line = [];
    this.column = 0;
  }

  #put(char) {
    while (this.line.length < this.column) this.line.push(" ");
    this.line[this.column++] = char;
    if (this.column === COLUMNS_MAX) this.#newLine();
  }

  #escape(char) { // handles only the sequences that shells use for line editing
    this.#sequence += char;
    if (!COMPLETE_SEQUENCE.test(this.#sequence)) return;
    const [, parameter, kind] = /^\x1b\[(\d*)(.)$/.exec(this.#sequence) ?? [];
    const mode = Number(parameter), steps = Math.min(mode || 1, COLUMNS_MAX);
    this.#sequence = "";
    if (kind === "C") this.#moveCursor(this.column + steps);
    else if (kind === "D") this.#moveCursor(this.column - steps);
    else if (kind === "G") this.#moveCursor(steps - 1);
    else if (kind === "P") this.line.splice(this.column, steps);
    else if (kind === "@") this.line = this.line.toSpliced(this.column, 0, ...Array(steps).fill(" ")).slice(0, COLUMNS_MAX);
    else if (kind === "K" && mode === 1) this.line.fill(" ", 0, this.column + 1);
    else if (kind === "K" || kind === "J") this.line.splice(mode ? 0 : this.column);
  }
}

const container = document.getElementById("serial"), state = document.getElementById("state"), reconnectLink = document.getElementById("again");
const screenText = container.querySelector("pre"), input = container.querySelector("textarea"), [scrollback, before, cursor, after] = screenText.children;
const terminal = new Terminal(), decoder = new TextDecoder(), socket = new WebSocket(container.dataset.line, "binary");
let isDrawPending = false, lastKey = "";

const draw = () => {
  const isAtBottom = screenText.scrollHeight - screenText.scrollTop - screenText.clientHeight < 24, { line, column } = terminal;
  isDrawPending = false;
  scrollback.append(...terminal.ended.splice(0).map((text) => `${text}\n`));
  for (let excess = scrollback.childNodes.length - LINES_MAX; excess > 0; excess--) scrollback.firstChild.remove();
  before.textContent = line.slice(0, column).join("") + " ".repeat(Math.max(0, column - line.length));
  cursor.textContent = line[column] ?? " ";
  after.textContent = line.slice(column + 1).join("");
  if (isAtBottom) screenText.scrollTop = screenText.scrollHeight;
};
const write = (text) => {
  terminal.write(text);
  if (!isDrawPending) requestAnimationFrame(draw);
  isDrawPending = true;
};
const send = (text) => {
  const bytes = new TextEncoder().encode(text);
  for (let offset = 0; offset < bytes.length; offset += CHUNK_BYTES) socket.send(bytes.subarray(offset, offset + CHUNK_BYTES));
  screenText.scrollTop = screenText.scrollHeight;
};
const sendInput = (event) => { // receives text from keyboards, on-screen keyboards and the clipboard
  if (event.isComposing) return;
  send(input.value.replaceAll("\n", "\r"));
  input.value = "";
};
const keySequence = ({ key, ctrlKey, altKey, shiftKey, metaKey }) => {
  if (altKey || metaKey) return undefined;
  if (key === "Tab" && (shiftKey || lastKey === "Escape")) return undefined; // these keys leave the terminal
  if (!ctrlKey) return KEYS[key];
  return !shiftKey && /^[a-uw-z[\\\]]$/i.test(key) ? String.fromCharCode(key.charCodeAt(0) & 31) : undefined; // Ctrl-V pastes
};

write(scrollback.textContent);
scrollback.replaceChildren();
socket.binaryType = "arraybuffer";
socket.addEventListener("message", (event) => write(decoder.decode(event.data, { stream: true })));
socket.addEventListener("open", () => {
  state.textContent = "Connected";
  state.className = "is";
  input.disabled = false;
  input.focus();
});
socket.addEventListener("close", (event) => {
  state.textContent = `Disconnected${event.code === POLICY_VIOLATION ? ": the server is stopped, another client is connected, or your session has ended" : ""}.`;
  state.className = "is off";
  reconnectLink.hidden = false;
  if (document.activeElement === input) screenText.focus(); // not the button: the next Enter was meant for the guest
  input.disabled = true;
});
addEventListener("pagehide", () => socket.close()); // the serial port accepts one client at a time
input.addEventListener("keydown", (event) => {
  const code = event.isComposing ? undefined : keySequence(event);
  lastKey = event.key;
  if (!code) return;
  event.preventDefault();
  send(code);
});
for (const kind of ["input", "compositionend"]) input.addEventListener(kind, sendInput);
screenText.addEventListener("click", () => { if (getSelection().isCollapsed) input.focus(); });
