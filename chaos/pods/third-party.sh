#!/usr/bin/env bash
# Builds the third-party parts of test_platform.py, and prints their cached directory: the image archives of the two exporters
# and of a Django project, and kube-router, which enforces NetworkPolicies.
# shellcheck source=/dev/null
set -euo pipefail
chaos=$(cd "$(dirname "$0")/.." && pwd)
. "$chaos/kube/archive.sh"
dir=${REGENT_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/regent}/third-party/$(sha256sum <"$0" | cut -c1-12)

# pack NAME IMAGE ENTRYPOINT-JSON: makes NAME.tar of the directory NAME.
pack() {
  tar -C "$1" --owner=0 --group=0 -cf layer.tar .
  make_archive "$PWD/$1.tar" "$2" layer.tar "$(dpkg --print-architecture)" "{\"User\":\"nobody\",\"Entrypoint\":$3}"
  rm -r "$1"
}

go_install() { GOBIN=$PWD/$1 CGO_ENABLED=0 "$chaos/retry.sh" go install -trimpath -ldflags=-s "$2"; }

# The project of `django-admin startproject`, with its database and one view.
django_project() {
  PYTHONPATH=django/site /usr/bin/python3 -m django startproject blog django/site
  cat >>django/site/blog/settings.py <<'EOF'
from os import environ as env
ALLOWED_HOSTS = ["*"]
tls = {"postgresql": {"sslmode": "verify-full", "sslrootcert": "/ca/ca.crt"}, "mysql": {"ssl": {"ca": "/ca/ca.crt"}}}
DATABASES["default"] = {key.upper(): env[key] for key in ("host", "port", "user", "password")} | {
    "ENGINE": "django.db.backends." + env["type"], "NAME": env["database"], "OPTIONS": tls[env["type"]] | {"connect_timeout": 10}}
EOF
  cat >>django/site/blog/urls.py <<'EOF'
from django.contrib.auth.models import Group
from django.http import HttpResponse
urlpatterns.append(path("add/<name>", lambda request, name: HttpResponse(Group.objects.create(name=name).name)))
EOF
}

django_image() {
  local packages=/usr/lib/python3/dist-packages
  "$chaos/retry.sh" "$("$chaos/apps/install.sh" lint)/lint/venv/bin/pip" install --quiet --target django/site Django==5.2.20
  django_project
  cp -rL --parents /usr/bin/python3 /usr/lib/python3.* "$packages"/{MySQLdb,psycopg2} /usr/lib/*/libmariadb3 /usr/share/zoneinfo/UTC django
  find django -name '*.so' -exec ldd /usr/bin/python3 {} + | grep -oP '\s\K/\S+' | sort -u | xargs cp -L --parents -t django
  pack django docker.io/library/django-blog:test '["/usr/bin/python3","/site/manage.py"]'
}

"$chaos/install.sh" ipset python3-mysqldb python3-psycopg2 >&2
if [ ! -e "$dir" ]; then
  rm -rf "$dir.part"
  mkdir -p "$dir.part"
  cd "$dir.part"
  {
    django_image
    go_install mysql github.com/prometheus/mysqld_exporter@v0.18.0
    pack mysql docker.io/prom/mysqld-exporter:v0.18.0 '["/mysqld_exporter"]'
    go_install postgres github.com/prometheus-community/postgres_exporter/cmd/postgres_exporter@v0.19.0
    pack postgres docker.io/prometheuscommunity/postgres-exporter:v0.19.0 '["/postgres_exporter"]'
    go_install . github.com/cloudnativelabs/kube-router/v2/cmd/kube-router@v2.1.0
  } >&2
  mv "$dir.part" "$dir"
fi
echo "$dir"
