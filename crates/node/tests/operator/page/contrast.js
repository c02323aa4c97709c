// The lowest contrast ratio (WCAG 2) of any text on the page, and the luminance of its background.
// eslint-disable-next-line no-unused-vars -- the test calls it
function contrast({ document, getComputedStyle }) {
  const channels = (color) => color.match(/[\d.]+/g).map(Number);
  const linear = (value) => (value <= 10 ? value / 3294.6 : ((value / 255 + 0.055) / 1.055) ** 2.4);
  const luminance = (color) => [0.2126, 0.7152, 0.0722].reduce((sum, w, i) => sum + w * linear(channels(color)[i]), 0);
  const behind = (element) => {
    const color = getComputedStyle(element).backgroundColor;
    return channels(color)[3] === 0 ? behind(element.parentElement) : luminance(color);
  };
  const ratios = [...document.body.querySelectorAll("*")]
    .filter((element) => element.checkVisibility() && [...element.childNodes].some((node) => node.nodeValue?.trim()))
    .map((element) => {
      const pair = [luminance(getComputedStyle(element).color), behind(element)];
      return (Math.max(...pair) + 0.05) / (Math.min(...pair) + 0.05);
    });
  return { lowest: Math.min(...ratios), background: behind(document.body) };
}
