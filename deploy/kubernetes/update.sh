#!/bin/sh
# Replaces the pods that differ from the StatefulSet, each only while all the others are ready and
# linked to each other, and waits until all are ready. It can be interrupted and run again. Its
# arguments are kubectl's:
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
# How the API server's proxy names a pod's API, such as HTTPS:gorilla-0:4000.
TARGET='{{range .spec.containers}}{{if eq .name "gorilla"}}{{or .readinessProbe.httpGet.scheme "HTTP"}}:
{{- $.metadata.name}}:{{range .ports}}{{if eq (print .name) "http"}}{{.containerPort}}{{end}}{{end}}{{end}}{{end}}'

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

fetch_metrics() {
    target=$(kubectl "$@" get pod "$name" -o go-template="$TARGET") || return
    target=$(echo "$target" | tr '[:upper:]' '[:lower:]')
    kubectl "$@" --request-timeout=5s get --raw "/api/v1/namespaces/$namespace/pods/$target/proxy/metrics"
}

# Sets `reports` to a line for each pod, followed by its node's metrics if the node responds.
read_metrics() {
    reports='' failure=''
    while read -r name uid revision state; do
        if ! metrics=$(fetch_metrics "$@" 2>&1 </dev/null); then
            failure=$metrics
            metrics=''
        fi
        reports="$reports
pod $name $uid $revision $state
$metrics"
    done <<END
$pods
END
}

# Prints the name and uid of an outdated pod without which the others are linked to each other.
# Readiness proves only a link to the leader. Nodes publish just the number of their links, so the
# links that the others miss must be those that this pod misses. The chart's hook has the same rule.
find_dispensable() {
    printf '%s\n' "$reports" | awk -v wanted="$wanted" '
        $1 == "pod" { n++; id[n] = $2 " " $3; outdated[n] = $4 != wanted; ready[n] = $5 == "ready" }
        $1 == "gorilla_raft_peers_connected" { links[n] = $2; responds[n] = 1 }
        $1 == "gorilla_raft_members" { members[n] = $2 }
        $1 == "gorilla_raft_has_leader" { has_leader[n] = $2 + 0 }
        $1 == "gorilla_raft_is_leader" { leads[n] = $2 }
        function is_dispensable(pod,    other, missing, all_missing, leaders) {
            for (other = 1; other <= n; other++) {
                if (other == pod) continue
                missing = members[other] - 1 - links[other]
                if (!ready[other] || !has_leader[other] || missing > 1) return 0
                all_missing += missing
                leaders += leads[other]
            }
            if (!all_missing) return 1
            return (responds[pod] || !ready[pod]) && all_missing <= n - 1 - links[pod] && leaders
        }
        END { for (i = n; i; i--) if (outdated[i] && is_dispensable(i)) { print id[i]; exit } }'
}

# Only Kubernetes' own refusal counts. Any other failure may mean that the nodes are down.
lacks_permission() {
    case $reports in *gorilla_raft_peers_connected*) return 1 ;; esac
    case $failure in *Forbidden*'cannot get resource'*) return 0 ;; esac
    return 1
}

# Sets `next` and `next_uid` to a pod that the majority does not need, or else `obstacle`.
check_links() {
    read_metrics "$@"
    dispensable=$(find_dispensable)
    if [ -n "$dispensable" ]; then
        next=${dispensable% *} next_uid=${dispensable#* }
    elif ! lacks_permission; then
        obstacle="the pods other than $next are not all linked to each other"
        obstacle="$obstacle${failure:+, or the API server does not reach them: $failure}"
    elif [ -z "$has_warned" ]; then
        echo "update: going on without checking that the nodes are linked to each other. That needs" \
            "the permission to get pods and pods/proxy: $failure" >&2
        has_warned=yes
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

since=$(date +%s) told='' has_warned=''
while :; do
    look "$@"
    if [ -z "$obstacle" ] && [ -z "$next" ]; then
        echo "all $replicas pods are up to date and ready"
        exit 0
    fi
    [ -n "$obstacle" ] || check_links "$@"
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
