# Adapts the tests to two optional resources outside this repository. No other file names them, and a clone needs neither.
#   KUBE_LAB=DIRECTORY   kube-lab, which runs a disposable Kubernetes cluster on this machine and injects faults. Needs root
#   ../shared/released   the default of REVOQ_RELEASED, if it exists. It saves CI from compiling the earlier releases
# Sourced after deploy/setup.sh. To use another lab, implement the functions below.
# shellcheck shell=bash disable=SC2034,SC2317

[ ! -d ../shared/released ] || : "${REVOQ_RELEASED:=../shared/released}"

has_lab() { [ -n "${KUBE_LAB:-}" ]; }

# Installs the lab's tools, unless they are present.
prepare_lab() {
  [[ -x ${KUBE_LAB:-}/cluster && -x $KUBE_LAB/helm ]] ||
    die "set KUBE_LAB to the directory of kube-lab, which contains the programs cluster and helm"
  "$KUBE_LAB/setup"
}

# lint_chart KUBERNETES_VERSION ARGUMENT…: validates the manifests against that version's schemas. Needs no cluster.
lint_chart() { "$KUBE_LAB/helm" lint deploy/helm/revoq --kube-version "$@"; }

# Defines the same variables and functions as tests/kubernetes/kubeconfig.sh.
use_lab() {
  prepare_lab
  [ -z "${KUBECONFIG:-}" ] || say "using kube-lab; unset KUBE_LAB to use KUBECONFIG"
  ! "$KUBE_LAB/cluster" status >/dev/null 2>&1 || die "a cluster is already up, and may be in use: stop it with $KUBE_LAB/cluster down"

  namespace=revoq
  lab_files=${KUBE_LAB_WORK:-${KUBE_LAB_CACHE:-$HOME/.cache/kube-lab}/work}
  load=("$KUBE_LAB/cluster" load-image)
  on_network=("$KUBE_LAB/cluster" run node1)

  start_cluster() {
    is_started=1
    timeout 300 "$KUBE_LAB/cluster" up "$1"
    kubectl create namespace "$namespace"
  }
  stop_cluster() { timeout 120 "$KUBE_LAB/cluster" down; }

  kubectl() { timeout 60 "$KUBE_LAB/cluster" kubectl -n "$namespace" "$@"; }
  helm() { on_kubectl_host "$HELM" --kubeconfig "$lab_files/etc/kubeconfig" --namespace "$namespace" "$@"; }

  # Uses kube-lab's own Helm.
  chart() {
    case $1 in
      template) "$KUBE_LAB/helm" template deploy/helm/revoq --name revoq -n "$namespace" "${@:2}" ;;
      uninstall) "$KUBE_LAB/helm" uninstall revoq -n "$namespace" ;;
      *) timeout 60 "$KUBE_LAB/helm" "$1" revoq deploy/helm/revoq -n "$namespace" --no-wait "${@:2}" ;;
    esac
  }
}

# The remaining functions need a running lab. Tests guard them with `with_lab`.

# on_kubectl_host COMMAND…: runs a local program where `kubectl port-forward` listens.
on_kubectl_host() { "$KUBE_LAB/cluster" run control-plane "$@"; }

# signal_pod POD KILL|STOP|CONT: fails if its container is not running.
signal_pod() { "$KUBE_LAB/cluster" kill "$namespace/$1" "$2"; }

# partition A B: drops all packets between two comma-separated lists of addresses or networks.
partition() { "$KUBE_LAB/cluster" partition "$1" "$2"; }
heal_partitions() { "$KUBE_LAB/cluster" heal; }

# power_off NUMBER, power_on NUMBER: the Kubernetes node keeps its disk.
power_off() { "$KUBE_LAB/cluster" node-down "$1"; }
power_on() { "$KUBE_LAB/cluster" node-up "$1"; }

# set_metric SELECTOR NAME=VALUE: overrides a metric of these pods for the autoscaler.
set_metric() { "$KUBE_LAB/metrics-standin" set "$namespace" "$1" "$2"; }
reset_metrics() { "$KUBE_LAB/metrics-standin" unset "$namespace"; }

# volume_directory PERSISTENT_VOLUME, seccomp_directory NODE_NUMBER: print paths on this machine.
volume_directory() { echo "$lab_files/volumes/${1#disk-}"; }
seccomp_directory() { echo "$lab_files/node$1/var/lib/kubelet/seccomp"; }
