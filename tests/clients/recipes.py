#!/usr/bin/env python3
"""Runs the manual's recipes for test frameworks: recipes.py BINNACLE CACHE [RECIPE...]

The pages run without a network, so their projects and dependencies are first prepared in the directory CACHE.
Needs root, kubectl, Go, make, Maven, actionlint, and pytest with the `kubernetes` package.
"""

import json
import pathlib
import re
import shlex
import shutil
import subprocess
import sys

from pages import CHECKOUT, run_page
from testbed.checks import finish

FIXTURES = CHECKOUT / "tests/clients/recipes"
RECIPES = ["prepared-snapshot", "ci", "pytest", "junit", "kubebuilder"]
NO_CLUSTER_IS_LEFT = '[ "$(binnacle list --json)" = "[]" ]\n'


def prepare_kubebuilder(cache: pathlib.Path) -> str:
    """Returns the commands that make the project available to the page."""
    subprocess.run([FIXTURES / "kubebuilder.sh", cache], check=True)
    caches = json.loads(subprocess.check_output(["go", "env", "-json", "GOPATH", "GOCACHE"]))
    export = ["export", "CGO_ENABLED=0", *(f"{name}={path}" for name, path in caches.items())]
    # With -P, `cd` resolves the link, so that Go finds the project in its build cache.
    return f"{shlex.join(export)}\nset -P\nln -s {shlex.quote(str(cache / 'guestbook'))} .\n"


def prepare_junit(cache: pathlib.Path) -> str:
    """Runs an empty test, since Maven fetches its JUnit provider only then. Returns the commands for the page."""
    project, repository = cache / "junit", f"-Dmaven.repo.local={cache / 'maven'}"
    sources = project / "src/test/java"
    sources.mkdir(parents=True, exist_ok=True)
    (sources / "EmptyTest.java").write_text("class EmptyTest { @org.junit.jupiter.api.Test void passes() {} }\n")
    pom = shutil.copy(FIXTURES / "pom.xml", project)
    subprocess.run(["mvn", "-q", "--batch-mode", "--strict-checksums", repository, "test"], cwd=project, check=True)
    return f"export MAVEN_OPTS={shlex.quote(repository)}\ncp {shlex.quote(str(pom))} .\n"


def build_workflow_checks(page: str) -> str:
    """Returns commands that lint the page's workflow and run its test step for each entry of the matrix."""
    (versions,) = re.findall(r"kubernetes: (\[.*\])", page)
    (step,) = re.findall(r"- run: (.*\n)", page)
    steps = [step.replace("${{ matrix.kubernetes }}", version) for version in json.loads(versions)]
    return "actionlint .github/workflows/e2e.yml\n" + "".join(steps)


def main() -> None:
    if len(sys.argv) < 3 or not set(sys.argv[3:]) <= set(RECIPES):
        sys.exit(f"{__doc__}Recipes: {', '.join(RECIPES)}")
    binnacle, cache = (pathlib.Path(path).resolve() for path in sys.argv[1:3])
    for recipe in sys.argv[3:] or RECIPES:
        page = CHECKOUT / f"docs/guides/{recipe}.md"
        prepare = {"kubebuilder": prepare_kubebuilder, "junit": prepare_junit}.get(recipe)
        checks = build_workflow_checks(page.read_text()) if recipe == "ci" else ""
        run_page(binnacle, page, before=prepare(cache) if prepare else "", after=checks + NO_CLUSTER_IS_LEFT)
    finish()


if __name__ == "__main__":
    main()
