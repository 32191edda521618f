#!/bin/sh
# Replaces the pods that differ from the StatefulSet, each only while all the others are ready, and
# waits until all are ready. It can be interrupted and run again. Its arguments are kubectl's:
#
#     deploy/kubernetes/update.sh -n locks
#
# WAIT_S is how long it waits for each step. Exit code 0: all pods are up to date and ready.
set -eu

WAIT_S=${WAIT_S:-600}
case $WAIT_S in *[!0-9]*)
    echo "update: WAIT_S is a number of seconds, such as 600" >&2
    exit 2
    ;;
esac

# A pod that is being deleted may still be called ready.
PODS='{{range .items}}{{.metadata.name}} {{.metadata.uid}}
{{- " "}}{{index .metadata.labels "controller-revision-hash"}}
{{- " "}}{{if .metadata.deletionTimestamp}}leaving{{else}}{{range .status.conditions}}
{{- if and (eq .type "Ready") (eq .status "True")}}ready{{end}}{{end}}{{end}}
{{end}}'
SET='{{.metadata.namespace}} {{.spec.replicas}} {{or .status.availableReplicas 0}}
{{- " "}}{{.metadata.generation}} {{or .status.observedGeneration 0}} {{.status.updateRevision}}'

# Sets `next` and `next_uid` to the pod whose turn it is, and `obstacle` to what must change first.
look() {
    pods=$(kubectl "$@" get pods -l app.kubernetes.io/name=gorilla -o go-template="$PODS")
    status=$(kubectl "$@" get statefulset gorilla -o go-template="$SET")
    read -r namespace replicas available generation observed wanted <<END
$status
END
    count=0 ready=0 unready='' next='' next_uid='' obstacle=''
    while read -r name uid revision state; do
        [ -n "$name" ] || continue
        count=$((count + 1))
        if [ "$state" = ready ]; then ready=$((ready + 1)); else unready="$unready $name"; fi
        # While a pod is not ready, no other one has its turn.
        if [ "$state" != ready ] || [ -z "$unready" ]; then
            if [ "$revision" != "$wanted" ] && [ "$state" != leaving ]; then
                next=$name next_uid=$uid
            fi
        fi
    done <<END
$pods
END
    if [ "$observed" != "$generation" ]; then
        obstacle="Kubernetes has not taken up the change"
    elif [ -n "$unready" ] && [ "$unready" != " $next" ]; then
        obstacle="not ready:$unready"
    elif [ "$count" != "$replicas" ]; then
        obstacle="there are $count pods instead of $replicas"
    elif [ "$available" -lt "$ready" ]; then
        obstacle="a pod has been ready for less than minReadySeconds"
    fi
}

# An eviction, not a deletion: the disruption budget refuses it if another pod has gone meanwhile.
evict() {
    path=/api/v1/namespaces/$namespace/pods/$next/eviction
    said=$(kubectl "$@" create --raw "$path" -f - 2>&1 <<END
{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$next"},
 "deleteOptions": {"preconditions": {"uid": "$next_uid"}}}
END
    ) && return
    case $said in
    *TooManyRequests* | *Conflict* | *NotFound*) obstacle="$next can't be evicted: $said" ;;
    *)
        echo "update: $said" >&2
        exit 1
        ;;
    esac
}

since=$(date +%s) told=''
while :; do
    look "$@"
    if [ -z "$obstacle" ] && [ -z "$next" ]; then
        echo "all $replicas pods are up to date and ready"
        exit 0
    fi
    [ -n "$obstacle" ] || evict "$@"
    if [ -z "$obstacle" ]; then
        echo "replacing $next"
        since=$(date +%s)
    elif [ $(($(date +%s) - since)) -ge "$WAIT_S" ]; then
        echo "update: stopped after $WAIT_S s; $obstacle. The other pods were left alone." \
            "See docs/operations/kubernetes.md#if-an-update-stops, then run this again." >&2
        exit 1
    elif [ "$obstacle" != "$told" ]; then
        echo "waiting; $obstacle"
    fi
    told=$obstacle
    sleep 1
done
