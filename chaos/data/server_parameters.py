"""Lists the parameters of a server version, and of the plugins and extensions that come with it."""

import re
from pathlib import Path

from commands import CHAOS, run
from machine import ENGINE, POSTGRES, Install
from standalone import Standalone

# These define their parameters only if they are preloaded.
PRELOADED = "shared_preload_libraries = 'pg_stat_statements, pg_prewarm'"


def classified() -> set[str]:
    """The names in the chart's table. A name may end in a wildcard."""
    text = (CHAOS.parent / f"charts/regent/files/parameters/{ENGINE}.yaml").read_text()
    lists = re.findall(r"^(?:ordinary|restricted): >-\n((?:  .*\n)+)", text, re.MULTILINE)
    return {*"".join(lists).split(), *re.findall(r"^  (\w+): ", text, re.MULTILINE)}


def of_server(install: Install) -> set[str]:
    with Standalone(install, PRELOADED if POSTGRES else "") as server:
        return _of_postgres(server) if POSTGRES else _of_mysql(server)


def _of_postgres(server: Standalone) -> set[str]:
    files = server.db.lines("SELECT pg_ls_dir(setting) FROM pg_config WHERE name = 'PKGLIBDIR'")
    load = "".join(f"LOAD '{file}';" for file in files if file.endswith(".so") and not file.startswith("lib"))
    return set(server.db.sql(f"{load} SELECT lower(name) FROM pg_settings WHERE context <> 'internal'", force=True).split())


def _of_mysql(server: Standalone) -> set[str]:
    """The help lists what can be set at startup. Components have variables only."""
    install, folder = (server.install, server.db.sql("SELECT @@plugin_dir"))
    libraries = sorted(file.stem for file in Path(f"{install.root}{folder}").glob("*.so"))
    components = [name for name in libraries if name.startswith("component_")]
    plugins = [f"--plugin-load-add={name}.so" for name in libraries if name not in components]
    maturity = ["--plugin-maturity=unknown"] if ENGINE == "mariadb" else []
    options = ["--no-defaults", f"--datadir={server.home}", *maturity, *plugins, "--verbose", "--help"]
    text = run(*install.command(Path(install.server).name, *options), quiet=True)
    names = {name.replace("-", "_").lower() for name in re.findall(r"^  (?:-., )?--([\w.-]+)", text, re.MULTILINE)}
    installs = "".join(f"INSTALL COMPONENT 'file://{name}';" for name in components)
    variables = server.db.sql(f"{installs} SHOW GLOBAL VARIABLES", force=True)
    return names | set(re.findall(r"^(\w+\.\w+)\t", variables, re.MULTILINE))
