// Adds zoom and search to a graph from svg.rs.
const [LABEL_WIDTH_MIN, CHARACTER_WIDTH] = [24, 7];
const HINT = "Click a frame to zoom. Search: Ctrl-F";

const frames = [...document.querySelectorAll(".frame")].map((element) => {
  const [x, y, width] = ["x", "y", "width"].map((name) => Number(element.getAttribute(name)));
  const [name, label] = [element.querySelector("title").textContent, element.dataset.label];
  return { element, x, y, width, label, name: name.slice(0, name.lastIndexOf(" (")) };
});
const [all, status] = [frames[0], document.getElementById("search")];

// Compares the middle, because the edges are rounded.
function covers(caller, frame) {
  const middle = frame.x + frame.width / 2;
  return caller.y <= frame.y && caller.x < middle && middle < caller.x + caller.width;
}

function zoom(top) {
  const scale = all.width / top.width;
  for (const frame of frames) {
    const { element, label } = frame;
    const isCaller = covers(frame, top);
    const width = isCaller ? all.width : frame.width * scale;
    element.style.display = isCaller || covers(top, frame) ? "" : "none";
    element.setAttribute("x", all.x + (isCaller ? 0 : (frame.x - top.x) * scale));
    element.setAttribute("width", width);
    const short = width >= LABEL_WIDTH_MIN ? label.slice(0, label.lastIndexOf(", ")) : "";
    element.lastChild.textContent = width >= CHARACTER_WIDTH * label.length ? label : short;
  }
}

function search() {
  const text = prompt("Highlight the functions that contain:") ?? "";
  // Callers precede their callees, so the last match shows whether a frame is counted already.
  let [counted, width] = [null, 0];
  for (const frame of frames) {
    const isFound = text !== "" && frame.name.toLowerCase().includes(text.toLowerCase());
    frame.element.classList.toggle("found", isFound);
    if (isFound && !(counted && covers(counted, frame))) {
      [counted, width] = [frame, width + frame.width];
    }
  }
  status.textContent = text ? `${text}: ${((100 * width) / all.width).toFixed(1)} %` : HINT;
}

for (const frame of frames) frame.element.onclick = () => zoom(frame);
status.textContent = HINT;
status.onclick = search;
addEventListener("keydown", (event) => {
  if (event.key === "Escape") zoom(all);
  if (event.key === "f" && (event.ctrlKey || event.metaKey)) {
    event.preventDefault();
    search();
  }
});
