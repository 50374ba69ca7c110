# Sourced by the tests that start a Kubernetes cluster, after deploy/setup.sh: the cluster, a folder for files, and their end.
# shellcheck shell=bash

. tests/adapter.sh
. tests/kubernetes/helm.sh

has_lab || [ -n "${KUBECONFIG:-}" ] || die "set KUBECONFIG: see tests/kubernetes/suite --help"
packages mosquitto-clients curl jq openssl python3

work=$(mktemp -d)
is_started='' repository=localhost/revoq tag=test
finish() {
  local status=$?
  trap - EXIT
  jobs -pr | xargs -r kill 2>/dev/null || true
  if [ -n "$is_started" ]; then
    [ "$status" = 0 ] || report || true
    stop_cluster || status=1
  fi
  rm -rf "$work"
  exit "$status"
}
trap finish EXIT
trap 'exit 130' INT TERM

if has_lab; then use_lab; else . tests/kubernetes/kubeconfig.sh; fi

# These return whether the cluster supports a step, and otherwise report the step as skipped.
skip_step() {
  skip "tests/kubernetes/${0##*/}: $1 needs $2"
  return 1
}
with_lab() { has_lab || skip_step "$1" "a lab (tests/adapter.sh)"; }
with_network() { [ ${#on_network[@]} != 0 ] || skip_step "$1" "access to the cluster's network (REVOQ_KUBE_RUN)"; }

# with_release COMMIT: the same for an upgrade from that release. Puts its binaries into $work/released, from the archive in
# $released if that is set.
with_release() {
  [ ${#load[@]} != 0 ] || skip_step "the upgrade" "a command that loads images (REVOQ_KUBE_LOAD)" || return
  [ -n "$released" ] || has_releases || skip_step "the upgrade" "release $1" || return
  mkdir "$work/released"
  if [ -n "$released" ]; then
    tar -xf "$released/programs.tar.xz" -C "$work/released"
  else
    cp "target/released/$1"/* "$work/released"
  fi || die "cannot read the binaries of release $1"
}

# reach pod/NAME|service/NAME PORT COMMAND…: runs a client, with {host} and {port} in its arguments replaced by an address of
# that object. Uses port forwarding if there is no access to the cluster's network.
reach() (
  host=127.0.0.1 port=$2
  if [ ${#on_network[@]} != 0 ]; then
    host=$(kubectl get "$1" -o jsonpath='{.status.podIP}{.spec.clusterIP}') && [ -n "$host" ] || die "$1 has no address"
  else
    exec 3< <(exec kubectl -n "$namespace" port-forward --address "$host" "$1" ":$2")
    trap "kill $! 2>/dev/null || true" EXIT
    read -r -t 60 -u 3 line && [[ $line =~ $host:([0-9]+) ]] || die "cannot forward port $2 of $1"
    port=${BASH_REMATCH[1]}
  fi
  shift 2
  set -- "${@//'{host}'/$host}"
  "${on_network[@]}" "${@//'{port}'/$port}"
)

# are_gone WHAT…: whether Kubernetes says that there are none. If it says nothing, they may be there.
are_gone() {
  local left
  left=$(kubectl get "$@" --ignore-not-found -o name) && [ -z "$left" ]
}
report() {
  local pod
  kubectl get pods,pvc -o wide
  kubectl get events --sort-by .lastTimestamp | tail -n 20
  for pod in $(kubectl get pods -o name); do
    printf -- '--- %s\n' "$pod"
    kubectl logs --tail 10 "$pod"
  done
} >&2

# load_image PROGRAMS TAG: localhost/revoq:TAG, with the programs of that folder. Does nothing if REVOQ_KUBE_IMAGE names the image.
load_image() {
  [ ${#load[@]} != 0 ] || return 0
  deploy/container/build --programs "$1" --name "localhost/revoq:$2" --out "$work/revoq.tar"
  timeout 120 "${load[@]}" "$work/revoq.tar"
}

is_pod_ready() { [ "$(kubectl get pod "$1" -o jsonpath='{.status.conditions[?(@.type == "Ready")].status}')" = True ]; }

# replace_volume POD: deletes a replica's claim and pod, and waits until it has a new claim.
replace_volume() {
  local old
  old=$(kubectl get pvc "data-$1" -o jsonpath='{.metadata.uid}')
  kubectl delete pvc "data-$1" --wait=false
  kubectl delete pod "$1"
  within 120 "$1 has a new claim" has_other_claim "$1" "$old"
}
has_other_claim() {
  local claim
  claim=$(kubectl get pvc "data-$1" -o jsonpath='{.metadata.uid}') && [ "$claim" != "$2" ]
}
