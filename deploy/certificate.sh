#!/usr/bin/env bash
# Writes NAME.pem and NAME.key: a server and client certificate that is valid for thirty years.
# Run it in the directory that has the cluster's CA, ca.pem and ca.key. Needs OpenSSL.
#
# usage: certificate.sh [--new-ca | --extend-ca] [NAME HOST...]
#   HOST         a host name, wildcard or IP address
#   --new-ca     first create a CA, for a new cluster
#   --extend-ca  first renew ca.pem with the same key, so that existing certificates stay valid
set -euo pipefail
umask 077

fail() {
    echo "$0: $*" >&2
    exit 1
}

action=
case ${1-} in --new-ca | --extend-ca) action=$1 && shift ;; esac
if (($# == 1)) || [[ -z $action && $# == 0 || ${1-} == ca || ${1-} == -* ]]; then
    echo "usage: $0 [--new-ca | --extend-ca] [NAME HOST...]  (NAME must not be ca)" >&2
    exit 2
fi

if [[ $action == --new-ca ]]; then
    [[ ! -e ca.pem && ! -e ca.key ]] || fail "$PWD already has a CA; leave out --new-ca to use it"
elif [[ ! -e ca.pem || ! -e ca.key ]]; then
    fail "$PWD lacks ca.pem or ca.key. Run this in the directory that has both, because a cluster" \
        "rejects the certificates of any other CA. For a new cluster, pass --new-ca"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Only `openssl ca` can set the start in OpenSSL before 3.4, and it needs a database.
cat >"$work/config" <<END
[ca]
default_ca = own
[own]
database = $work/index
serial = $work/serial
new_certs_dir = $work
default_md = sha256
unique_subject = no
policy = any
[any]
commonName = optional
END
: >"$work/index"

# Signs $work/request as $work/signed. Apple's systems limit a certificate to 825 days if it starts
# after June 2019. That start also suits a host whose clock is behind this one.
sign() { # EXTENSIONS SIGNING_OPTION...
    tr ' ' '\n' <<<"$1" >"$work/extensions"
    openssl rand -hex 16 >"$work/serial"
    openssl ca -batch -notext -preserveDN -config "$work/config" -extfile "$work/extensions" \
        -startdate 190601000000Z -days 10958 -in "$work/request" -out "$work/signed" "${@:2}" \
        2>"$work/log" || fail "$(cat "$work/log")"
}

request_with_new_key() { # NAME
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$work/key"
    openssl req -new -key "$work/key" -subj "/CN=oncegate ${1##*/}" -out "$work/request"
}

authority='basicConstraints=critical,CA:TRUE,pathlen:0 keyUsage=critical,keyCertSign'
if [[ $action == --new-ca ]]; then
    request_with_new_key ca
    sign "$authority subjectKeyIdentifier=hash" -selfsign -keyfile "$work/key"
    cp "$work/key" ca.key
    cp "$work/signed" ca.pem
elif [[ $action == --extend-ca ]]; then
    [[ $(openssl x509 -in ca.pem -noout -pubkey) == "$(openssl pkey -in ca.key -pubout)" ]] ||
        fail "ca.key does not belong to ca.pem"
    (($(grep -c 'BEGIN CERTIFICATE' ca.pem) == 1)) || fail "ca.pem must hold only this CA"
    # Existing certificates refer to their CA by its name and by this identifier.
    identifier=$(openssl x509 -in ca.pem -noout -text | sed -n '/Subject Key Identifier/{n;s/ //gp;}')
    openssl x509 -x509toreq -in ca.pem -signkey ca.key -out "$work/request" >/dev/null
    sign "$authority subjectKeyIdentifier=${identifier:-hash}" -selfsign -keyfile ca.key
    cp "$work/signed" ca.pem
fi
(($# > 0)) || exit 0

ca_lasts() { openssl x509 -in ca.pem -noout -checkend "$(($1 * 86400))" >/dev/null; } # DAYS
ca_lasts 0 || fail "ca.pem has expired; pass --extend-ca, and then distribute the new ca.pem"
ca_lasts 3650 || echo "$0: warning: ca.pem expires within ten years; --extend-ca renews it" >&2

names=
for host in "${@:2}"; do
    if [[ $host =~ ^[0-9.]+$ || $host == *:* ]]; then names+=,IP:$host; else names+=,DNS:$host; fi
done
usage='basicConstraints=CA:FALSE keyUsage=critical,digitalSignature extendedKeyUsage=serverAuth,clientAuth'
request_with_new_key "$1"
sign "$usage subjectAltName=${names#,}" -cert ca.pem -keyfile ca.key
cp "$work/key" "$1.key"
cp "$work/signed" "$1.pem"
