#!/bin/sh
# Creates the namespace and the Secrets that the chart needs, and leaves existing ones as they are:
#
#     gorilla       the cluster secret
#     gorilla-ca    a certificate authority, which no pod mounts
#     gorilla-tls   one certificate for all pods
set -eu

USAGE="usage: secrets.sh -n NAMESPACE [--context CONTEXT] [--renew]
Creates the missing Secrets. --renew replaces the certificate with a new one from the same CA."
CA_DAYS=7300
CERTIFICATE_DAYS=825
CA_REMEDY="see docs/operations/kubernetes.md#certificates"

fail() {
    echo "secrets.sh: $*" >&2
    exit 1
}

fail_with_usage() {
    echo "$USAGE" >&2
    exit 2
}

namespace='' context='' renews=''
while [ $# -gt 0 ]; do
    case $1 in
    -n | --namespace | --context)
        [ -n "${2:-}" ] || fail_with_usage
        if [ "$1" = --context ]; then context=$2; else namespace=$2; fi
        shift
        ;;
    --renew) renews=yes ;;
    -h | --help) echo "$USAGE" && exit 0 ;;
    *) fail_with_usage ;;
    esac
    shift
done
case $namespace in '' | -* | *[!a-z0-9-]*) fail_with_usage ;; esac
for program in kubectl openssl; do
    command -v $program >/dev/null || fail "install $program first"
done

umask 077
files=$(mktemp -d)
trap 'rm -rf "$files"' EXIT
trap 'exit 1' HUP INT TERM

kube() { kubectl ${context:+--context "$context"} --request-timeout=60s -n "$namespace" "$@"; }

run_openssl() { output=$(cd "$files" && openssl "$@" 2>&1) || fail "openssl $1: $output"; }

# An error of kubectl must not be taken for a missing Secret.
has_secret() {
    found=$(kube get secret "$1" --ignore-not-found -o name) || exit 1
    [ -n "$found" ]
}

read_secret() { kube get secret "$1" -o go-template="{{index .data \"$2\" | base64decode}}"; }

# Writes NAME.key and NAME.crt. Takes NAME, the subject, the extensions, and options of openssl x509.
issue() {
    name=$1 subject=$2
    printf '%s\n' "$3" subjectKeyIdentifier=hash >"$files/extensions"
    shift 3
    run_openssl ecparam -name prime256v1 -genkey -noout -out "$name.key"
    run_openssl req -new -key "$name.key" -subj "/CN=$subject" -out request
    run_openssl x509 -req -in request -sha256 -set_serial "0x$(openssl rand -hex 16)" \
        -extfile extensions -out "$name.crt" "$@"
}

create_ca() {
    issue ca "Gorilla CA $(openssl rand -hex 4)" "basicConstraints=critical,CA:TRUE
keyUsage=critical,keyCertSign,cRLSign" -signkey ca.key -days $CA_DAYS
    kube create secret generic gorilla-ca --type=kubernetes.io/tls \
        --from-file=tls.crt="$files/ca.crt" --from-file=tls.key="$files/ca.key"
}

issue_certificate() {
    read_secret gorilla-ca tls.crt >"$files/ca.crt"
    read_secret gorilla-ca tls.key >"$files/ca.key"
    openssl x509 -in "$files/ca.crt" -noout -checkend $((CERTIFICATE_DAYS * 86400)) >/dev/null ||
        fail "the CA in gorilla-ca would end before the certificate. Replace the CA: $CA_REMEDY"
    names="DNS:localhost,DNS:gorilla,DNS:gorilla.$namespace"
    for domain in "$namespace.svc" "$namespace.svc.cluster.local"; do
        names="$names,DNS:gorilla.$domain,DNS:*.gorilla-nodes.$domain"
    done
    # Every possible member, so that the cluster can grow.
    for ordinal in 0 1 2 3 4 5 6; do names="$names,DNS:gorilla-$ordinal"; done
    issue tls gorilla "basicConstraints=critical,CA:FALSE
keyUsage=critical,digitalSignature
extendedKeyUsage=serverAuth,clientAuth
authorityKeyIdentifier=keyid
subjectAltName=$names" -CA ca.crt -CAkey ca.key -days $CERTIFICATE_DAYS
}

report_expiry() {
    end=$(openssl x509 -in "$files/tls.crt" -noout -enddate)
    echo "The certificate is valid until ${end#*=}. Before then, run this again with --renew."
}

renew() {
    has_secret gorilla-tls || fail "$namespace has no Secret gorilla-tls: run this without --renew"
    has_secret gorilla-ca ||
        fail "$namespace has no Secret gorilla-ca: renew the certificate where it was issued"
    issue_certificate
    read_secret gorilla-tls ca.crt >"$files/trusted.crt"
    openssl verify -CAfile "$files/trusted.crt" "$files/tls.crt" >/dev/null 2>&1 ||
        fail "the CA in gorilla-ca is not in ca.crt of gorilla-tls, so nothing was changed: $CA_REMEDY"
    printf '{"data": {"tls.crt": "%s", "tls.key": "%s"}}' \
        "$(openssl base64 -A -in "$files/tls.crt")" "$(openssl base64 -A -in "$files/tls.key")" \
        >"$files/patch"
    kube patch secret gorilla-tls --type=merge --patch-file="$files/patch"
    report_expiry
}

create_missing() {
    # A user who may not read namespaces has been given an existing one.
    if found=$(kube get namespace "$namespace" --ignore-not-found -o name 2>/dev/null); then
        [ -n "$found" ] || kube create namespace "$namespace"
    fi
    if has_secret gorilla; then
        echo "secret/gorilla exists, and was left as it is"
    else
        run_openssl rand -hex -out secret 32
        kube create secret generic gorilla --from-file=cluster-secret="$files/secret"
    fi
    if has_secret gorilla-tls; then
        echo "secret/gorilla-tls exists, and was left as it is"
        return
    fi
    has_secret gorilla-ca || create_ca
    issue_certificate
    kube create secret generic gorilla-tls --type=kubernetes.io/tls --from-file=ca.crt="$files/ca.crt" \
        --from-file=tls.crt="$files/tls.crt" --from-file=tls.key="$files/tls.key"
    report_expiry
}

if [ -n "$renews" ]; then renew; else create_missing; fi
