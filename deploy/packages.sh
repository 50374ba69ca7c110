# Sourced by deploy/setup.sh: probes for tools, and installs the missing ones with apt or says how to install them.
# A tool is named after its Debian package, but counts as present however it was installed.
# shellcheck shell=bash

# The package for apt, dnf and pacman, and the probe. A dash means that no package is known.
package_table='
apache2-utils                   httpd-tools           apache                has_commands htpasswd
argon2                          argon2                argon2                has_commands argon2
binutils                        binutils              binutils              has_commands ar strip
buildah                         buildah               buildah               has_commands buildah
ca-certificates                 ca-certificates       ca-certificates       has_file /etc/ssl/certs/ca-certificates.crt
chromium-headless-shell         chromium              chromium              has_chromium
curl                            curl                  curl                  has_commands curl
dbus-daemon                     dbus-daemon           dbus                has_commands dbus-daemon
debootstrap                     debootstrap           debootstrap           has_commands debootstrap
default-jre-headless            java-headless         jre-openjdk-headless  has_commands keytool
dpkg-dev                        dpkg-dev              dpkg                  has_commands dpkg-shlibdeps
e2fsprogs                       e2fsprogs             e2fsprogs             has_commands mkfs.ext4
easy-rsa                        easy-rsa              easy-rsa              has_commands easyrsa
g++                             gcc-c++               gcc                   has_compilers
git                             git                   git                   has_commands git
haproxy                         haproxy               haproxy               has_commands haproxy
iproute2                        iproute               iproute2              has_commands ip ss
jq                              jq                    jq                    has_commands jq
libbearssl-dev                  -                     bearssl             has_file /usr/include/bearssl.h
libclang-dev                    clang-devel           clang                 has_libclang
libfaketime                     libfaketime           libfaketime           has_library faketime/libfaketimeMT.so.1
libgnutls28-dev                 gnutls-devel          gnutls              has_file /usr/include/gnutls/gnutls.h
libmbedtls-dev                  mbedtls-devel         mbedtls             has_file /usr/include/mbedtls/ssl.h
libmosquitto-dev                mosquitto-devel       mosquitto           has_file /usr/include/mosquitto.h
libnginx-mod-stream             nginx-mod-stream      nginx-mod-stream      has_library nginx/modules/ngx_stream_module.so
libpaho-mqtt-dev                paho-c-devel          -                   has_file /usr/include/MQTTAsync.h
libstrongswan-standard-plugins  strongswan            strongswan            has_library */plugins/libstrongswan-openssl.so
libtss2-tcti-tabrmd0            tpm2-abrmd            tpm2-abrmd          has_library libtss2-tcti-tabrmd.so.0
libwolfssl-dev                  wolfssl-devel         wolfssl             has_file /usr/include/wolfssl/ssl.h
mmdebstrap                      -                     -                     has_commands mmdebstrap
mosquitto                       mosquitto             mosquitto             has_commands mosquitto mosquitto_passwd
mosquitto-clients               mosquitto             mosquitto             has_commands mosquitto_pub mosquitto_sub
nats-server                     nats-server           nats-server           has_commands nats-server
nftables                        nftables              nftables              has_commands nft
nginx                           nginx                 nginx                 has_commands nginx
opensc                          opensc                opensc                has_commands pkcs11-tool
openssl                         openssl               openssl               has_commands openssl
paho.mqtt.c-examples            paho-c                -                     has_commands paho_c_pub paho_cs_pub
postgresql                      postgresql-server     postgresql            has_file /usr/lib/postgresql/*/bin/initdb /usr/bin/initdb
prometheus                      prometheus            prometheus            has_commands prometheus promtool
python3                         python3               python                has_commands python3
python3-paho-mqtt               python3-paho-mqtt     python-paho-mqtt      has_python_module paho.mqtt
python3-pip                     python3-pip           python-pip            python3 -m pip --version
python3-seccomp                 python3-libseccomp    python-libseccomp     has_python_module seccomp
python3-yaml                    python3-pyyaml        python-yaml           has_python_module yaml
shellcheck                      ShellCheck            shellcheck            has_commands shellcheck
softhsm2                        softhsm               softhsm               has_commands softhsm2-util
strongswan-pki                  strongswan            strongswan            has_commands pki
swtpm                           swtpm                 swtpm               has_commands swtpm
systemd-container               systemd-container     systemd               has_commands systemd-nspawn
tpm2-abrmd                      tpm2-abrmd            tpm2-abrmd          has_commands tpm2-abrmd
tpm2-openssl                    tpm2-openssl          tpm2-openssl        has_library ossl-modules/tpm2.so
tpm2-tools                      tpm2-tools            tpm2-tools          has_commands tpm2_createprimary
xz-utils                        xz                    xz                    has_commands xz
'

# Distributions install some tools outside an ordinary user's PATH.
export PATH=$PATH:/usr/sbin:/sbin:/usr/share/easy-rsa:/usr/share/easy-rsa/3:/usr/libexec/strongswan

has_commands() { type -P "$@" >/dev/null; }
has_chromium() { has_commands chromium-headless-shell || has_commands chromium || has_commands chromium-browser; }
has_compilers() { has_commands cc && ${CXX:-c++} -E -x c++ - <<<'#include <cstdio>'; }
has_python_module() { /usr/bin/python3 -c "import $1"; }

# has_file PATTERN…: returns whether any pattern matches a file.
has_file() {
  local pattern
  for pattern; do
    if compgen -G "$pattern" >/dev/null; then return 0; fi
  done
  return 1
}
has_library() { has_file /usr/{lib,lib64,lib/\*}/"$1"; }

# bindgen needs Clang's own headers as well as the library.
has_libclang() {
  [ -z "${LIBCLANG_PATH:-}" ] || return 0
  has_file /usr{,/local}/lib{,64}/{,llvm\*/lib\*/,llvm/\*/lib\*/}libclang.so\* &&
    has_file /usr{,/local}/lib{,64}/{,llvm\*/lib\*/}clang/\*/include/stddef.h
}

# package_row NAME: reads its row into the caller's array `row`.
package_row() {
  while read -ra row; do
    [ "${row[0]:-}" != "$1" ] || return 0
  done <<<"$package_table"
  die "deploy/packages.sh has no probe for $1: add one"
}

# has_packages NAME…: leaves the missing ones in `missing_packages`.
has_packages() {
  local name row
  missing_packages=()
  for name; do
    package_row "$name"
    "${row[@]:3}" >/dev/null 2>&1 || missing_packages+=("$name")
  done
  [ ${#missing_packages[@]} = 0 ]
}

# installation_advice NAME…: prints the names, and the command that installs them on this machine.
installation_advice() {
  local name row command column names=''
  if has_commands apt-get; then
    command='apt-get install' column=0
  elif has_commands dnf; then
    command='dnf install' column=1
  elif has_commands pacman; then
    command='pacman -S --needed' column=2
  fi
  for name in ${command:+"$@"}; do
    package_row "$name"
    [[ " -$names " = *" ${row[column]} "* ]] || names+=" ${row[column]}"
  done
  if [ -n "$names" ]; then
    echo "$* (as root, run: $command$names)"
  else
    echo "$* (Debian's names: install the equivalent for your distribution)"
  fi
}

# optional_packages NAME…: installs the missing tools that apt offers, if this user may. The caller probes for them afterwards.
optional_packages() {
  local name sudo=() offered=()
  if has_packages "$@" || ! has_commands apt-get; then return 0; fi
  say "installing with apt: ${missing_packages[*]}"
  if [ "$EUID" != 0 ]; then
    has_commands sudo && sudo true || return 0
    sudo=(sudo)
  fi
  # One unreachable repository fails the update, although the others may have the packages.
  "${sudo[@]}" apt-get update -qq || true
  for name in "${missing_packages[@]}"; do
    [ -z "$(apt-cache madison "$name")" ] || offered+=("$name")
  done
  # RUNLEVEL keeps Debian from starting the daemons that the packages contain.
  "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 \
    apt-get install -y -qq --no-install-recommends -o DPkg::Lock::Timeout=600 "${offered[@]}" >/dev/null || true
}

# packages NAME…: installs the missing tools, or exits and says how to install them.
packages() {
  has_packages "$@" && return
  optional_packages "$@"
  has_packages "$@" || die "these tools are missing: $(installation_advice "${missing_packages[@]}")"
}
