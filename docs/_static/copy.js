// A button on each block of code. Of a block with prompts, it copies only what is typed.
const PROMPT = /^(\w*\$|>>>) /;

function typed(text) {
  const lines = text.trimEnd().split("\n");
  if (!PROMPT.test(lines[0])) return lines.join("\n");
  const commands = [];
  let continuation = null;
  for (const line of lines) {
    const prefix = PROMPT.exec(line) ?? continuation?.exec(line);
    if (prefix) commands.push(line.slice(prefix[0].length));
    if (prefix && /^(>>>|\.\.\.)/.test(line)) continuation = /^\.\.\.( |$)/;
    else continuation = prefix && line.endsWith("\\") ? /^/ : null;
  }
  return commands.join("\n");
}

document.addEventListener("DOMContentLoaded", () => {
  if (!navigator.clipboard) return; // browsers withhold it from plain HTTP
  for (const block of document.querySelectorAll(".highlight > pre")) {
    const button = Object.assign(document.createElement("button"), { className: "copy", textContent: "Copy" });
    button.addEventListener("click", async () => {
      await navigator.clipboard.writeText(typed(block.textContent));
      button.textContent = "Copied";
      setTimeout(() => (button.textContent = "Copy"), 1500);
    });
    block.after(button);
  }
});
