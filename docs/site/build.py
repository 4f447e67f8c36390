"""Builds the manual as a site: `build.py FOLDER`. It needs mdbook and mdbook-mermaid.

The site has the manual and every file that it links to, at the same paths as in the repository. So all links work in
both places. The sidebar follows `docs/README.md`.
"""

import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
HOME = Path("README.md")
CONTENTS = Path("docs/README.md")
LINK = re.compile(r"\]\(([^)#\s:]+)(?:#[^)]*)?\)")


def linked(page: Path, text: str) -> Iterator[Path]:
    """The files of the repository that `text`, a part of `page`, links to."""
    for link in LINK.findall(text):
        target = (ROOT / page.parent / link).resolve()
        if target.is_file():
            yield target.relative_to(ROOT)


def read(page: Path) -> str:
    return (ROOT / page).read_text(encoding="utf-8")


def reachable() -> list[Path]:
    """All files that a reader can reach from the first page."""
    found = [HOME]
    for file in found:
        if file.suffix == ".md":
            found.extend(new for new in dict.fromkeys(linked(file, read(file))) if new not in found)
    return found


def entry(page: Path, depth: int) -> str:
    title = read(page).partition("\n")[0].removeprefix("# ")
    return f"{'    ' * depth}- [{title}]({page})"


def summary(files: list[Path]) -> str:
    """The sidebar. Each page appears at its last link in the contents. The pages of an index appear below it."""
    parts: dict[Path, str] = {}
    part = "Start"
    for line in read(CONTENTS).splitlines():
        if heading := re.match(r"## (.+)|- \*\*(.+):\*\*", line):
            part = heading[1] or heading[2]
        for page in linked(CONTENTS, line):
            parts.pop(page, None)
            parts[page] = part

    others = [file for file in files if file.suffix == ".md" and file not in (HOME, CONTENTS, *parts)]
    lines = [f"[Tombolo]({HOME})", f"[The manual]({CONTENTS})"]
    last = ""
    for page, part in parts.items():
        if part != last:
            lines += ["", f"# {part}", ""]
        last = part

        lines.append(entry(page, 0))
        if page.name == "README.md":
            below = [other for other in others if other.parent == page.parent]
            lines += [entry(other, 1) for other in below]
            others = [other for other in others if other not in below]

    return "\n".join([*lines, "", "# Platforms and source", "", *(entry(other, 0) for other in others), ""])


def main(folder: Path) -> None:
    pages = folder / "src"
    if pages.exists():
        shutil.rmtree(pages)

    files = reachable()
    for file in files:
        (pages / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, pages / file)
    (pages / "SUMMARY.md").write_text(summary(files), encoding="utf-8")
    shutil.copy(Path(__file__).with_name("book.toml"), folder)

    subprocess.run(["mdbook-mermaid", "install", folder], check=True)
    subprocess.run(["mdbook", "build", folder], check=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
