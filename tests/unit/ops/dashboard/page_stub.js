// Just enough of a browser for page.js: node page_stub.js PAGE.JS < [what cluster.json says, one after the other].
// Prints what the page shows in the end.

const { readFileSync } = require("fs");

class Element {
  constructor() {
    this.children = [];
    this.attributes = {};
    this.style = {};
  }
  setAttribute(name, value) {
    this.attributes[name] = value;
  }
  append(...inside) {
    for (const child of inside) this.children.push(child);
  }
  prepend(...inside) {
    this.children.unshift(...inside);
  }
  replaceChildren(...inside) {
    this.children = inside;
  }
  get lastChild() {
    return { remove: () => this.children.pop() };
  }
  get text() {
    return this.textContent ?? this.children.map((child) => child.text ?? child).join(" ");
  }
}

const elements = {};
const answers = JSON.parse(readFileSync(0, "utf8"));

globalThis.document = {
  getElementById: (id) => (elements[id] ??= new Element()),
  createElement: () => new Element(),
  createElementNS: () => new Element(),
};
globalThis.fetch = async () => ({ json: async () => answers.shift() });
globalThis.setTimeout = (again) => {
  if (answers.length) return queueMicrotask(again);
  const shown = Object.entries(elements).map(([id, element]) => [id, element.text]);
  const news = elements.events.children.map((item) => item.children[1]);
  const points = elements.throughput.children.flatMap((part) => (part.attributes.points ?? "").split(" "));
  const lines = elements.throughput.children.filter((part) => part.attributes.points).map((part) => part.attributes.class);
  const labels = elements.marks.children.map((label) => [label.text, label.style.left, label.style.top]);
  const colour = elements.verdict.className;
  console.log(JSON.stringify({ ...Object.fromEntries(shown), news, points, lines, labels, colour }));
};

new Function(readFileSync(process.argv[2], "utf8"))();
