"""The examples in the manual. Each is a complete program."""

import re

from processes import ROOT


def examples(page, language):
    found = re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert found, f"{page} has no {language} example"
    return found


def run(start, cluster, interpreter, file):
    program = start(cluster, interpreter, file)
    if ".work(" in file.read_text():
        program.expect("sending to ann@example.com")
        program.process.terminate()
    program.finish()
