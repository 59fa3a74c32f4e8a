// Returns what is wrong with the current page for people who see or hear it differently, as
// sentences.
const faults = [];

function name(control) {
  const label = control.labels?.length > 0 ? control.labels[0] : control;
  return (control.getAttribute("aria-label") ?? label.textContent).trim();
}

for (const control of document.querySelectorAll("a[href], button, input, select, textarea")) {
  if (control.type !== "hidden" && name(control) === "") faults.push(`no name: ${control.outerHTML}`);
}
for (const element of document.querySelectorAll("[tabindex]")) {
  if (element.tabIndex > 0) faults.push(`not in the order of the page: ${element.outerHTML}`);
}
const ids = [...document.querySelectorAll("[id]")].map((element) => element.id);
for (const id of new Set(ids.filter((id, index) => ids.indexOf(id) !== index))) faults.push(`two elements are #${id}`);
if (document.documentElement.scrollWidth > innerWidth) faults.push("the page is wider than the screen");

// Texts need a contrast of 4.5, and large ones of 3 (WCAG 2.2, 1.4.3).
function luminance([red, green, blue]) {
  const [r, g, b] = [red, green, blue].map((value) => {
    const part = value / 255;
    return part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4;
  });
  return 0.2126 * r + 0.7152 * g + 0.0722 * b;
}

function channels(colour) {
  return colour.match(/[\d.]+/g).map(Number);
}

function background(element) {
  for (let at = element; at; at = at.parentElement) {
    const colour = channels(getComputedStyle(at).backgroundColor);
    if (colour.length === 3 || colour[3] > 0) return colour;
  }
  return [255, 255, 255];
}

const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
while (texts.nextNode()) {
  const text = texts.currentNode.textContent.trim();
  const element = texts.currentNode.parentElement;
  // Nobody can use a disabled control, so it may be faint.
  if (text === "" || !element.checkVisibility() || element.closest("script, noscript, :disabled")) continue;
  const style = getComputedStyle(element);
  const [lighter, darker] = [channels(style.color), background(element)].map(luminance).sort((a, b) => b - a);
  const contrast = (lighter + 0.05) / (darker + 0.05);
  const isLarge = parseFloat(style.fontSize) >= (style.fontWeight >= 700 ? 18.66 : 24);
  if (contrast < (isLarge ? 3 : 4.5)) faults.push(`contrast ${contrast.toFixed(1)}: ${text}`);
}
return faults;
