# Sourced after deploy/setup.sh by test scripts: installs tools below target/, and reports skipped tests.
# shellcheck shell=bash

export PATH=$PWD/target/nextest/bin:$PATH:$PWD/target/vault/bin:$PWD/target/seaweedfs/bin
# The tests start hundreds of Node.js clients, which would each compile the same modules.
export NODE_COMPILE_CACHE=$PWD/target/node/compiled

# The commit of each release, oldest first.
# shellcheck disable=SC2034
released_commits=(0965c52 17c233c f75ae69 39d3677 dd83b72 676094e a86b8dde)
# The release from which a rolling upgrade starts, and its newest feature.
# shellcheck disable=SC2034
previous_release=${released_commits[-1]} previous_feature=format-7

# Prints the feature that this tree adds to the previous release, if any.
new_feature() {
  sed -n 's/^    [A-Za-z0-9]* = "\(.*\)",$/\1/p' control-plane/credentials/src/features.rs | sed -n "\${/^$previous_feature\$/!p}"
}

# Too many tests need these to skip them.
# shellcheck disable=SC2034
required_tools=(curl mosquitto mosquitto-clients openssl python3-pip)
optional_tools() { sed '/^#/d' tests/optional-tools; }

# skip TEXT…: reports what does not run, and why. tests/run repeats it in its summary.
skip() {
  say "skipped: $*"
  [ -z "${REVOQ_SKIPPED:-}" ] || printf '%s\n' "$*" >>"$REVOQ_SKIPPED"
}

# skip_for_tool TEXT…: like `skip`, for something that could be installed. CI sets REVOQ_REQUIRE_TOOLS, which makes it an error.
skip_for_tool() {
  [ -z "${REVOQ_REQUIRE_TOOLS:-}" ] || die "$*"
  skip "$@"
}

# has_tools_for WHAT PACKAGE…: installs the tools if possible. Otherwise skips WHAT, and fails.
has_tools_for() {
  optional_packages "${@:2}"
  has_packages "${@:2}" && return
  skip_for_tool "$1 needs $(installation_advice "${@:2}")"
  return 1
}

# python_environment NAME REQUIREMENT…: creates the virtual environment target/python/NAME, unless it is up to date.
# It has no pip of its own and no bytecode, which would take most of the time.
python_environment() {
  local directory=target/python/$1
  shift
  if [ -x "$directory/bin/python" ] && [ "$(cat "$directory/installed" 2>/dev/null)" = "$*" ]; then return; fi
  packages python3-pip
  say "installing $* into $directory"
  python3 -m venv --clear --without-pip "$directory"
  python3 -m pip --python "$directory/bin/python" install --quiet --disable-pip-version-check --no-compile --use-pep517 "$@"
  echo "$*" >"$directory/installed"
}

# conda_package NAME PACKAGE: installs a package of conda-forge into target/NAME. Fails if micromamba is missing.
conda_package() {
  command -v micromamba >/dev/null || return
  say "installing $2 into target/$1"
  rm -rf "target/$1"
  micromamba create --quiet --yes --prefix "$PWD/target/$1" --override-channels --channel conda-forge "$2" >/dev/null
}

# conda_tool NAME VERSION [COMMAND]: puts conda-forge's build of a tool in PATH. Without micromamba, the tool must be there already.
conda_tool() {
  local directory=$PWD/target/$1-$2
  if [ ! -f "$directory/installed" ] && command -v micromamba >/dev/null; then
    conda_package "$1-$2" "$1=$2" || { sleep 5 && conda_package "$1-$2" "$1=$2"; } || die "cannot install $1 $2: see above"
    # Last, so that an interrupted installation is repeated.
    touch "$directory/installed"
  fi
  PATH=$directory/bin:$PATH
  command -v "${3:-$1}" >/dev/null || die "$1 is missing: install version $2, or micromamba so that this script can"
}

# Installs SeaweedFS, the S3 server of the tests, unless `weed` is in PATH. Fails if micromamba is missing.
# 4.18 delays writes for its first 15 seconds, and leaves sockets in /tmp.
install_seaweedfs() { command -v weed >/dev/null || conda_package seaweedfs seaweedfs=4.09; }

# Installs the earlier releases, and returns whether they are available. A failed build is an error.
has_releases() {
  local status=0
  tests/install-releases || status=$?
  [[ $status = [03] ]] || die "tests/install-releases failed"
  return "$status"
}
