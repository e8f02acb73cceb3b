#!/bin/bash
# Makes the certificates of this directory as common guides do. It needs OpenSSL 3.0, which writes version 1 by default.
# All servers and clients have `leaf.key`, which protects nothing. The keys of the authorities are not kept.
set -euo pipefail
cd "$(dirname "$0")"
keys=$(mktemp -d)
trap 'rm -r "$keys"' EXIT

key() { openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$1"; }
self_signed() { openssl req -x509 -days 36500 -out "$1.crt" -key "$2" -subj "/CN=$3" "${@:4}"; }
signed() {
    openssl req -new -key leaf.key -subj /CN=localhost |
        openssl x509 -req -days 36500 -out "$1.crt" -CA "$2.crt" -CAkey "$keys/$2" "${@:3}"
}

key leaf.key
key other.key
openssl genpkey -quiet -algorithm RSA -out "$keys/ca"
openssl genpkey -quiet -algorithm RSA -out "$keys/namesake"
key "$keys/constrained"
self_signed ca "$keys/ca" authority
self_signed namesake "$keys/namesake" authority
self_signed constrained "$keys/constrained" constrained -addext 'nameConstraints=permitted;DNS:example.org'

signed v1 ca
signed v1-constrained constrained
signed v3-unnamed ca -extfile <(echo basicConstraints=CA:FALSE)
self_signed self leaf.key db -addext subjectAltName=DNS:localhost -addext 2.25.123456789012345678901234567890=ASN1:NULL
self_signed self-unnamed leaf.key localhost
self_signed self-client leaf.key localhost -addext extendedKeyUsage=clientAuth
openssl req -new -key leaf.key -subj /CN=localhost | openssl x509 -req -days 36500 -key leaf.key -out self-v1.crt

# What the error messages advise.
openssl x509 -x509toreq -in v1.crt -signkey leaf.key |
    openssl x509 -req -CA ca.crt -CAkey "$keys/ca" -days 36500 -extfile <(echo subjectAltName=DNS:localhost) -out cured.crt
self_signed self-cured leaf.key localhost -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost

# What the owners of pinned certificates and of an expired CA can sign.
issue() {
    openssl req -new -key "$2" -subj /CN=issued |
        openssl x509 -req -days 36500 -out "$1.crt" -CA "$3.crt" -CAkey "$4" -extfile <(echo subjectAltName=DNS:localhost,DNS:db)
}
self_signed pin leaf.key pin -config /dev/null -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost
self_signed pin-renewed leaf.key pin -config /dev/null -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,DNS:db
issue by-pin other.key pin leaf.key
issue by-self-cured other.key self-cured leaf.key
issue by-v1 other.key self-v1 leaf.key
self_signed brief other.key brief -days 3650
issue by-brief leaf.key brief other.key

# An intermediate that expires before its root, its renewal, and the chains that a server sends with each.
intermediate() {
    openssl req -new -key other.key -subj /CN=brief |
        openssl x509 -req -days "$1" -CA root.crt -CAkey "$keys/root" -extfile <(echo basicConstraints=CA:TRUE)
}
key "$keys/root"
self_signed root "$keys/root" root
intermediate 3650 >"$keys/expiring"
cat root.crt "$keys/expiring" >bundle.crt
cat by-brief.crt "$keys/expiring" >chain.crt
intermediate 36500 | cat by-brief.crt - >chain-renewed.crt
