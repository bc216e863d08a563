#!/bin/sh
# npm runs this in a checkout after `npm ci`, and in the clone that it makes a package of.
set -eu
# npm 9 links no program of a bundled dependency, so its scripts would run with the machine's older Node.
for pinned in node_modules/node-linux-*/bin/node; do
  if [ ! -e node_modules/.bin/node ] && "$pinned" --version >/dev/null 2>&1; then
    mkdir -p node_modules/.bin
    ln -sf "../${pinned#node_modules/}" node_modules/.bin/node
  fi
done
if [ -z "${npm_package_resolved:-}" ]; then
  rm -rf dist
  # The checkout also works without the native client.
  node scripts/checkout-client.ts || true
  exit
fi
if [ ! -e node_modules ]; then
  echo "npm -g installs nothing to build the package with. Make the package first:" >&2
  echo "  npm pack git+URL && npm install -g ./buildmesh-mesh-*.tgz" >&2
  exit 1
fi
[ -e dist ] || node scripts/build.ts
