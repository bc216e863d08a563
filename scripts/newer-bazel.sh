#!/bin/sh
# newer-bazel.sh DIR [VERSION]: puts Bazel (7 by default) of conda-forge at DIR/bazel, for tests on a distribution that has an older one:
# MESH_NEWER_BAZEL=DIR/bazel. Needs micromamba; 230 MB, some 5 s; nothing is run as root.
set -eu
dir=${1:?usage: newer-bazel.sh DIR}
[ -x "$dir/bazel" ] && exit 0
if ! command -v micromamba >/dev/null; then
  echo "newer-bazel.sh: Bazel 7 comes from conda-forge: install micromamba and run this again" >&2
  exit 1
fi
micromamba create --yes --quiet --prefix "$dir/env" --override-channels --channel conda-forge "bazel=${2:-7.7.1}" openjdk=25.0.2
cat >"$dir/bazel" <<END
#!/bin/sh
export JAVA_HOME='$dir/env/lib/jvm'
exec '$dir/env/bin/bazel' "\$@"
END
chmod 755 "$dir/bazel"
# The wrapper of Bazel 9 adds --batch, which Bazel refuses together with --version.
"$dir/env/bin/bazel-real" --version
