"""Draws the lines of a terminal as an animated SVG, which a README can show without a player."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum
from html import escape

# In pixels.
FONT_SIZE, COLUMN_WIDTH, LINE_HEIGHT, MARGIN = 13, 7.9, 19, 16
BACKGROUND, CLOCK_COLOUR = "#15191f", "#7d8794"
# Seconds for which the last picture stays, before it all begins again.
REST = 12
# Lines whose time has not come are faint, so that nobody has to wait for the end.
FAINT = 0.5


class Kind(Enum):
    """The value is the colour."""

    COMMENT = "#e5c07b"
    COMMAND = "#7fd4ff"
    OUTPUT = "#e6e9ee"


@dataclass(frozen=True)
class Line:
    seconds: float
    kind: Kind
    text: str

    def clock(self) -> str:
        return f"{self.seconds:4.1f} s  " if self.text else ""


def draw(title: str, lines: Sequence[Line]) -> str:
    """Each line lights up at its time. Without animation, all of them show."""
    duration = lines[-1].seconds + REST
    width = round(max(len(line.clock() + line.text) for line in lines) * COLUMN_WIDTH) + 2 * MARGIN
    height = len(lines) * LINE_HEIGHT + 2 * MARGIN

    styles = [
        f"text {{ font: {FONT_SIZE}px Menlo, Consolas, 'DejaVu Sans Mono', monospace; white-space: pre }}",
        f"text {{ animation: {duration:.1f}s step-end infinite }}",
        "@media (prefers-reduced-motion) { text { animation: none !important } }",
    ]
    texts = []
    for row, line in enumerate(lines):
        moment = line.seconds / duration
        styles.append(f"@keyframes row{row} {{ 0% {{ opacity: {FAINT} }} {moment:.2%} {{ opacity: 1 }} }}")
        texts.append(
            f'<text x="{MARGIN}" y="{MARGIN + FONT_SIZE + row * LINE_HEIGHT}" fill="{line.kind.value}" style="animation-name: row{row}">'
            f'<tspan fill="{CLOCK_COLOUR}">{line.clock()}</tspan>{escape(line.text)}</text>'
        )

    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" xml:space="preserve">',
        f"<title>{escape(title)}</title>",
        "<style>", *styles, "</style>",
        f'<rect width="100%" height="100%" rx="8" fill="{BACKGROUND}"/>',
        *texts,
        "</svg>\n",
    ])
