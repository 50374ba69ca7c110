# Sourced by the tests that start a Kubernetes cluster, after deploy/setup.sh: the cluster, a folder for files, and their end.
# shellcheck shell=bash

[ -x "${KUBE_LAB:-}/cluster" ] || die "set KUBE_LAB to the folder of kube-lab, in which the programs cluster and helm are"

packages mosquitto-clients curl jq openssl python3
"$KUBE_LAB/setup"
! "$KUBE_LAB/cluster" status >/dev/null 2>&1 || die "a cluster is up already, and may be somebody's: end it with $KUBE_LAB/cluster down"

work=$(mktemp -d)
# What still runs on the network of a node ends with the cluster.
finish() {
  local status=$?
  trap - EXIT
  [ "$status" = 0 ] || report || true
  timeout 120 "$KUBE_LAB/cluster" down || status=1
  rm -rf "$work"
  exit "$status"
}
trap finish EXIT
trap 'exit 130' INT TERM

kubectl() { timeout 60 "$KUBE_LAB/cluster" kubectl -n revoq "$@"; }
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

# load_image PROGRAMS TAG: localhost/revoq:TAG, with the programs of that folder.
load_image() {
  deploy/container/build --programs "$1" --name "localhost/revoq:$2" --out "$work/revoq.tar"
  timeout 120 "$KUBE_LAB/cluster" load-image "$work/revoq.tar"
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
