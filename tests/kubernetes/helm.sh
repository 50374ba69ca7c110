# Sourced after deploy/setup.sh by the tests that run the real Helm.
# shellcheck shell=bash

# Sets HELM to the binary that it already names, the one in PATH, or conda-forge's, which it installs with micromamba.
# Fails if there is none.
find_helm() {
  local environment=$PWD/target/helm
  HELM=${HELM:-$(type -P helm || echo "$environment/bin/helm")}
  if [ ! -x "$HELM" ] && [ "$HELM" = "$environment/bin/helm" ] && command -v micromamba >/dev/null; then
    say "installing Helm into $environment"
    rm -rf "$environment"
    micromamba create --quiet --yes --prefix "$environment" --channel conda-forge 'kubernetes-helm=4' >/dev/null || return
  fi
  export HELM
  type -P "$HELM" >/dev/null
}

# The files of the cluster that lab.sh runs.
lab=${KUBE_LAB_WORK:-${KUBE_LAB_CACHE:-$HOME/.cache/kube-lab}/work}

# Runs Helm against that cluster.
helm() {
  "$KUBE_LAB/cluster" run control-plane "$HELM" --kubeconfig "$lab/etc/kubeconfig" --namespace revoq "$@"
}

# Fails unless Helm 4 or later is available. The cluster tests cover its server-side apply.
require_helm() {
  find_helm || die "Helm is missing: install Helm 4 or micromamba, or set HELM"
  [[ $("$HELM" version --short) != v3.* ]] || die "$HELM is Helm 3: set HELM to Helm 4"
}
