# Sourced by deploy/local/up and tests/run: what both need on a fresh Linux machine. Says what it does.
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

[ "$(uname -s)" = Linux ] || die "Revoq runs on Linux. Elsewhere, run 'docker compose up': see docs/operations/install.md"
. deploy/packages.sh
rustc_wrapper=$PWD/deploy/rustc-wrapper

# build_packages [NAME…]: what the Rust build needs: a C++ compiler, and libclang for the bindings of RocksDB. Further packages
# are installed or reported together with those.
# shellcheck disable=SC2120
build_packages() {
  command -v cargo >/dev/null || die "cargo is missing: install Rust (https://rustup.rs), then try again"
  packages g++ libclang-dev "$@"
}

# Makes cargo call deploy/rustc-wrapper, which calls the user's own wrapper, such as sccache.
wrap_rustc() {
  [[ ${RUSTC_WRAPPER:-} = */deploy/rustc-wrapper ]] || export REVOQ_RUSTC_WRAPPER=${RUSTC_WRAPPER:-}
  export RUSTC_WRAPPER=$rustc_wrapper
}

# Prints the version of librocksdb-sys, which ends in a plus sign and the version of RocksDB.
rocksdb_version() {
  sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' Cargo.lock | grep . || die "Cargo.lock names no librocksdb-sys"
}

# rocksdb: points cargo at a static RocksDB that is compiled once per machine, from the
# sources that Cargo.lock names, and shared by all clones. Where it is missing, it is compiled in the background:
# `deploy/rustc-wrapper` lets cargo compile everything else meanwhile. Without this function `cargo build` works too, and compiles
# RocksDB in each `target/`.
rocksdb() {
  local folder
  folder=$cache/rocksdb-$(rocksdb_version)-O2
  export ROCKSDB_LIB_DIR=$folder ROCKSDB_STATIC=1
  wrap_rustc
  [ -f "$folder/librocksdb.a" ] && return
  say "compiling RocksDB into $folder, once for this machine, beside everything else"
  mkdir -p "$folder"
  compile_rocksdb "$folder" >>"$folder/log" 2>&1 &
  export REVOQ_ROCKSDB_PID=$!
}

# download_rocksdb DIRECTORY VERSION: installs conda-forge's build, unless it is there. Fails if it is not available.
download_rocksdb() (
  has_commands micromamba && mkdir -p "$cache" && exec 9>"$1.lock" && flock 9 || exit
  [ ! -f "$1/installed" ] || exit 0
  say "installing RocksDB $2 into $1"
  rm -rf "$1"
  # The other build uses jemalloc, and the binaries have their own allocator.
  micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "rocksdb=$2=*_default" >/dev/null &&
    touch "$1/installed"
)

# dev_rocksdb: like `rocksdb`, but downloads a shared library rather than compiling one. The binaries then need the cache.
dev_rocksdb() {
  local stem
  stem=$cache/rocksdb-$(rocksdb_version)
  if [ -f "$stem-conda/installed" ] || { [ ! -f "$stem-O2/librocksdb.a" ] && download_rocksdb "$stem-conda" "${stem##*+}"; }; then
    export ROCKSDB_LIB_DIR=$stem-conda/lib
    unset ROCKSDB_STATIC
    wrap_rustc
  else
    rocksdb
  fi
}

# dev_environment: configures cargo for the tests and the local cluster.
dev_environment() {
  dev_rocksdb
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

# compile_rocksdb FOLDER: makes FOLDER/librocksdb.a, with the settings of the crate's own build script. Its 340 files spend
# most of their time on the same headers, so they are compiled as four files that include them.
compile_rocksdb() (
  set -euo pipefail
  folder=$1
  exec 9>"$folder/lock"
  flock 9
  [ ! -f "$folder/librocksdb.a" ] || exit 0
  rocksdb=$(source_of librocksdb-sys)
  lz4=$(source_of lz4-sys)
  flags=(-std=c++20 -O2 -fPIC -w -include cstdint "-I$rocksdb/rocksdb/include" "-I$rocksdb/rocksdb" "-I$rocksdb"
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
  say "building"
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
