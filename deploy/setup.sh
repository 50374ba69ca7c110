# Sourced by deploy/local/up and tests/run: what both need on a fresh Debian machine. Says what it does.
# shellcheck shell=bash

# Where cargo puts the programs.
# shellcheck disable=SC2034
built=${CARGO_TARGET_DIR:-target}/debug
# Shared by all clones on this machine.
cache=${REVOQ_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/revoq}

say() { printf '\033[1m==>\033[0m %s\n' "$*"; }
die() {
  printf 'error: %s\n' "$*" >&2
  exit 1
}

# within SECONDS WHAT COMMAND…: tries the command until it succeeds, and says how long that took.
within() {
  local limit=$1 what=$2 begin=$SECONDS
  shift 2
  until "$@" >/dev/null 2>&1; do
    [ $((SECONDS - begin)) -lt "$limit" ] || die "not within $limit s: $what"
    sleep 1
  done
  say "$what: $((SECONDS - begin)) s"
}

# packages NAME…: installs those Debian packages that are missing.
packages() {
  local missing=() package root=()
  for package in "$@"; do
    dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'install ok installed' || missing+=("$package")
  done
  [ ${#missing[@]} -eq 0 ] && return
  command -v apt-get >/dev/null || die "these packages are missing, and there is no apt-get: ${missing[*]}"
  if [ "$(id -u)" -ne 0 ]; then
    command -v sudo >/dev/null || die "run this as root, then try again: apt-get install ${missing[*]}"
    root=(sudo)
  fi
  say "installing Debian packages: ${missing[*]}"
  "${root[@]}" apt-get update -qq
  # policy-rc.d would be the only other way to keep Debian from starting a daemon that a package brings.
  "${root[@]}" env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 \
    apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

# build_packages: what the Rust build needs: a C++ compiler, and libclang for the bindings of RocksDB.
build_packages() {
  command -v cargo >/dev/null || die "cargo is missing: install Rust (https://rustup.rs), then try again"
  packages gcc g++ libc6-dev libclang-dev
}

# rocksdb [LEVEL]: points cargo at a RocksDB that is compiled once per machine and optimization level (default: 2), from the
# sources that Cargo.lock names, and shared by all clones. Where it is missing, it is compiled in the background:
# `deploy/rustc-wrapper` lets cargo compile everything else meanwhile. Without this function `cargo build` works too, and compiles
# RocksDB in each `target/`.
rocksdb() {
  [ "$(uname -s)" = Linux ] || return 0
  local version folder level=${1:-2}
  version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' Cargo.lock)
  [ -n "$version" ] || die "Cargo.lock names no librocksdb-sys"
  folder=$cache/rocksdb-$version-O$level
  export ROCKSDB_LIB_DIR=$folder ROCKSDB_STATIC=1
  [ -f "$folder/librocksdb.a" ] && return
  say "compiling RocksDB $version into $folder, once for this machine, beside everything else"
  mkdir -p "$folder"
  compile_rocksdb "$folder" "$level" >"$folder/log" 2>&1 &
  if [[ -n ${RUSTC_WRAPPER:-} && $RUSTC_WRAPPER != */deploy/rustc-wrapper ]]; then
    # There is room for one wrapper only, and the user has one.
    wait $! || die "RocksDB does not compile; see $folder/log"
  else
    export REVOQ_ROCKSDB_PID=$! RUSTC_WRAPPER=$PWD/deploy/rustc-wrapper
  fi
}

# dev_environment: configures cargo for the tests and the local cluster.
dev_environment() {
  rocksdb 1
  [ -z "${ROCKSDB_LIB_DIR:-}" ] || export RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/deploy/rustc-wrapper}
  # Seeds AWS-LC from the operating system. Sampling CPU jitter delays every process, and the tests start thousands.
  export AWS_LC_SYS_NO_JITTER_ENTROPY=1
}

# source_of CRATE: the folder into which cargo unpacked it.
source_of() {
  local host
  host=$(rustc -vV | sed -n 's/^host: //p')
  cargo metadata --locked --format-version 1 --filter-platform "$host" |
    grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"]*\"" | head -n 1 | sed 's/.*:"\(.*\)\/Cargo.toml"/\1/'
}

# compile_rocksdb FOLDER LEVEL: makes FOLDER/librocksdb.a, with the settings of the crate's own build script. Its 340 files spend
# most of their time on the same headers, so they are compiled as four files that include them.
compile_rocksdb() (
  set -euo pipefail
  folder=$1
  rocksdb=$(source_of librocksdb-sys)
  lz4=$(source_of lz4-sys)
  flags=(-std=c++20 "-O$2" -fPIC -w -include cstdint "-I$rocksdb/rocksdb/include" "-I$rocksdb/rocksdb" "-I$rocksdb"
    "-I$lz4/liblz4/lib" -DNDEBUG -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX -DROCKSDB_PLATFORM_POSIX
    -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT
    -DROCKSDB_RANGESYNC_PRESENT)
  # Checksums by the processor; every x86-64 server since 2011 has these instructions.
  [ "$(uname -m)" != x86_64 ] || flags+=(-msse4.2 -mpclmul)
  work=$(mktemp -d "$folder/build.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  cd "$work"
  echo '#include "build_version.cc"' >version.cc
  grep -v '^util/build_version.cc$' "$rocksdb/rocksdb_lib_sources.txt" | sed 's/.*/#include "&"/' >sources
  split --number=l/4 --additional-suffix=.cc sources part-
  printf '%s\0' *.cc | xargs -0 -P "$(nproc)" -I{} "${CXX:-c++}" "${flags[@]}" -c {} -o {}.o
  ar crs librocksdb.a ./*.o
  # By a rename, so that nobody takes a half-written file for the library.
  mv librocksdb.a "$folder/librocksdb.a"
)

# build ARGUMENT…: cargo build; says every half minute how far it is.
build() {
  say "building (up to about 20 minutes the first time, on two cores)"
  CARGO_TERM_PROGRESS_WHEN=always CARGO_TERM_PROGRESS_WIDTH=80 cargo build --locked "$@" 2>&1 | progress
}

# progress: what cargo says, without its lines for each crate.
progress() {
  local line done next=$((SECONDS + 30))
  stdbuf -oL tr '\r' '\n' | while IFS= read -r line; do
    case $line in
      *Building\ \[*)
        [ "$SECONDS" -ge "$next" ] || continue
        done=${line##*] }
        say "${done%%:*} parts are compiled"
        next=$((SECONDS + 30))
        ;;
      *' Fetch ['* | *' Compiling '* | *' Download'* | *' Finished '* | *' Blocking '* | *' Updating '* | *' Locking '*) ;;
      *) [ -z "${line//$'\e[K'/}" ] || printf '%s\n' "$line" ;;
    esac
  done
}
