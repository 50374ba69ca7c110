# The cluster of lab.sh if KUBE_LAB is set: kube-lab runs it on this machine. kubeconfig.sh defines the same functions.
# shellcheck shell=bash disable=SC2034

[ -x "$KUBE_LAB/cluster" ] || die "set KUBE_LAB to the directory of kube-lab, which contains the programs cluster and helm"
[ -z "${KUBECONFIG:-}" ] || say "using kube-lab; unset KUBE_LAB to use KUBECONFIG"
"$KUBE_LAB/setup"
! "$KUBE_LAB/cluster" status >/dev/null 2>&1 || die "a cluster is already up, and may be in use: stop it with $KUBE_LAB/cluster down"

namespace=revoq
# The cluster's files.
lab=${KUBE_LAB_WORK:-${KUBE_LAB_CACHE:-$HOME/.cache/kube-lab}/work}
# Commands that load an image archive, and that run a local program on the cluster's network.
load=("$KUBE_LAB/cluster" load-image)
on_network=("$KUBE_LAB/cluster" run node1)

# start_cluster NODES: provides an empty namespace.
start_cluster() {
  is_started=1
  timeout 300 "$KUBE_LAB/cluster" up "$1"
  kubectl create namespace "$namespace"
}
stop_cluster() { timeout 120 "$KUBE_LAB/cluster" down; }

kubectl() { timeout 60 "$KUBE_LAB/cluster" kubectl -n "$namespace" "$@"; }
# The real Helm, after require_helm.
helm() { "$KUBE_LAB/cluster" run control-plane "$HELM" --kubeconfig "$lab/etc/kubeconfig" --namespace "$namespace" "$@"; }

# chart install|upgrade|template|uninstall ARGUMENT…: acts on the release `revoq` without waiting for its pods.
# Uses kube-lab's own Helm.
chart() {
  case $1 in
    template) "$KUBE_LAB/helm" template deploy/helm/revoq --name revoq -n "$namespace" "${@:2}" ;;
    uninstall) "$KUBE_LAB/helm" uninstall revoq -n "$namespace" ;;
    *) timeout 60 "$KUBE_LAB/helm" "$1" revoq deploy/helm/revoq -n "$namespace" --no-wait "${@:2}" ;;
  esac
}
