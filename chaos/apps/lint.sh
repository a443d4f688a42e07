#!/usr/bin/env bash
# Checks formatting, lints and types of the stock clients and of the Python under chaos. Writes nothing into the checkout.
set -euo pipefail
cd "$(dirname "$0")"
cache=$(./install.sh java python go lint)
tools=$cache/lint

shellcheck ./*.sh ../emulators/install.sh ../../benches/{cost,warming}/run.sh

"$tools/venv/bin/ruff" format --quiet --no-cache --config lint/ruff.toml --diff python ../../benches ../{blackbox,compat,console,data,manual,pods,proxy,reference,transient}
"$tools/venv/bin/ruff" check --quiet --no-cache --config lint/ruff.toml python ../../benches ../{blackbox,compat,console,data,manual,pods,proxy,reference,transient}
"$tools/venv/bin/mypy" --strict --no-error-summary --cache-dir "$tools/mypy" --python-executable "$cache/python/venv/bin/python" python
for suite in ../{blackbox,compat,console,data,manual,pods,reference,transient} ../../benches/{backup,cost,retention,warming}; do
  MYPYPATH=../blackbox:../compat:../data:../console:../transient "$tools/venv/bin/mypy" --strict --no-error-summary --cache-dir "$tools/mypy" --exclude '(test_.*|conftest)\.py' "$suite"
done
drivers=("$cache"/python/venv/lib/python*/site-packages)
PYTHONPATH=${drivers[0]} MYPYPATH=../blackbox:../data "$tools/venv/bin/mypy" --strict --no-error-summary --cache-dir "$tools/mypy" \
  --follow-untyped-imports --untyped-calls-exclude pymysql --exclude '(test_.*|conftest)\.py' ../proxy ../proxy/test_{benchmark,maintenance}.py

unformatted=$(gofmt -l go ../pods/health)
[ -z "$unformatted" ] || { echo "lint: run gofmt -w on $unformatted" >&2; exit 1; }
go -C go vet .

"$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.js" --max-warnings 0 node

javac -Xlint:all -Werror -cp "$cache/java/lib/*" -d "$tools/classes" java/Client.java
