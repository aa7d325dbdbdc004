// The script of all pages.
"use strict";

// Lets the keyboard scroll code and tables that are wider than the page. The others would only be further stops of the Tab key.
function updateTabStops() {
  // The answers on the page about the API are always stops.
  for (const part of document.querySelectorAll("main pre:not([aria-live]), main table")) {
    if (part.scrollWidth > part.clientWidth) {
      part.tabIndex = 0;
    } else {
      part.removeAttribute("tabindex");
    }
  }
}

// Gives each cell the heading of its column, which the style sheet shows on a narrow screen.
function nameCells() {
  for (const table of document.querySelectorAll("main table")) {
    const headings = [...table.querySelectorAll("thead th")].map((heading) => heading.textContent);
    for (const cell of table.querySelectorAll("td")) cell.dataset.heading = headings[cell.cellIndex];
  }
}

// The contents are longer than the window. `scrollIntoView` would also move the place where the Tab key starts.
const contents = document.getElementById("contents");
contents.scrollTop = (contents.querySelector("[aria-current]")?.offsetTop ?? 0) - innerHeight / 2;

nameCells();
updateTabStops();
addEventListener("resize", updateTabStops);
