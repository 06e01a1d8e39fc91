"""Generates the manual's index, its pages of settings and outputs, and the OpenAPI document.

python -m tests.tools.manual_pages    # after a change of a title, a setting, a schema or a route
"""

import json

from discoagent.cli.commands.install.init import configuration
from discoagent.cli.commands.manual.pages import CONFIGURATION, KINDS, OUTPUTS, read, sections
from tests.manual.documents import MANUAL
from tests.tools import openapi, outputs_page

HEADINGS = {"intro": "Introduction", "guide": "Guides", "reference": "Reference"}
INDEX = """# The manual

On a host with discoagent, `discoctl manual PAGE` shows a page, and `discoctl manual WORD` searches
all pages. The options are in `man discoctl` and each command's `--help`.
The HTTP API also has an [OpenAPI document](openapi.json).
"""


def files():
    """Return the text of each generated file by its name."""
    settings = (
        f"# Settings: every key of the agent and the doors\n\n```toml\n{configuration()}```\n"
    )
    pages = {CONFIGURATION: settings, OUTPUTS: outputs_page.page()}
    return {
        **{f"{page}.md": text for page, text in pages.items()},
        "README.md": _index(pages),
        "openapi.json": json.dumps(openapi.document(), indent=1, ensure_ascii=False) + "\n",
    }


def _index(generated):
    text = INDEX
    for kind, pages in KINDS.items():
        text += f"\n## {HEADINGS[kind]}\n\n| page | subject |\n| --- | --- |\n"
        for page in pages:
            title = sections(generated.get(page) or read(page))[0].heading
            text += f"| [{page}]({page}.md) | {title} |\n"
    return text


if __name__ == "__main__":
    for name, text in files().items():
        (MANUAL / name).write_text(text, encoding="utf-8")
