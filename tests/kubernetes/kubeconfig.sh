# The cluster of lab.sh if only KUBECONFIG is set: a new namespace in an existing cluster.
# shellcheck shell=bash disable=SC2034,SC2154

type -P kubectl >/dev/null || die "kubectl is missing: install it, then try again"
namespace=${REVOQ_KUBE_NAMESPACE:-revoq-test}
# Commands that load an image archive, and that run a local program on the cluster's network.
read -r -a load <<<"${REVOQ_KUBE_LOAD:-}"
read -r -a on_network <<<"${REVOQ_KUBE_RUN:-}"
if [ -n "${REVOQ_KUBE_IMAGE:-}" ]; then
  [ ${#load[@]} = 0 ] || die "set only one of REVOQ_KUBE_LOAD and REVOQ_KUBE_IMAGE"
  [[ $REVOQ_KUBE_IMAGE =~ ^([^@]+):([^:/]+)$ ]] || die "REVOQ_KUBE_IMAGE is not REPOSITORY:TAG: $REVOQ_KUBE_IMAGE"
  repository=${BASH_REMATCH[1]} tag=${BASH_REMATCH[2]}
elif [ ${#load[@]} = 0 ]; then
  die "set REVOQ_KUBE_LOAD to a command such as 'kind load image-archive', or REVOQ_KUBE_IMAGE to an image that the cluster can pull"
fi

# Use a copy of the current context, so that switching contexts cannot redirect a running test. HELM_KUBE* would override it.
command kubectl config view --minify --flatten >"$work/kubeconfig" || die "KUBECONFIG has no usable current context: $KUBECONFIG"
export KUBECONFIG=$work/kubeconfig
unset "${!HELM_KUBE@}"
require_helm

# start_cluster NODES: provides an empty namespace. Only a lab uses the number of nodes.
start_cluster() {
  say "using the namespace $namespace in the context $(kubectl config current-context)"
  kubectl create namespace "$namespace" ||
    die "cannot create the namespace $namespace. If it exists, set REVOQ_KUBE_NAMESPACE to an unused name"
  is_started=1
}
stop_cluster() { command kubectl delete namespace "$namespace" --timeout 300s; }

kubectl() { timeout 60 kubectl -n "$namespace" "$@"; }
helm() { command "$HELM" --namespace "$namespace" "$@"; }

# chart install|upgrade|template|uninstall ARGUMENT…: acts on the release `revoq` without waiting for its pods.
chart() {
  case $1 in
    template) helm template revoq deploy/helm/revoq "${@:2}" ;;
    uninstall) helm uninstall revoq ;;
    *) helm "$1" revoq deploy/helm/revoq "${@:2}" >/dev/null ;;
  esac
}
