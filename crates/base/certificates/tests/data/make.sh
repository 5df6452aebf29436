#!/usr/bin/env bash
# Makes the files of this folder anew, with openssl as people use it. They are valid for a hundred years.
set -euo pipefail
cd "$(dirname "$0")"
rm -f ./*.crt ./*.key
days="-days 36500"
request() { openssl req -new -key "$1.key" -subj "/O=tests/CN=$1" -out "$1.csr"; }
sign() { openssl x509 -req -in "$1.csr" -CA "$2.crt" -CAkey "$2.key" -set_serial "$RANDOM" $days -out "$1.crt" "${@:3}" 2>/dev/null; }
names='subjectAltName=DNS:localhost,IP:127.0.0.1'
p256() { openssl ecparam -name prime256v1 -genkey -noout -out "$1.key"; }

p256 ca && openssl req -x509 -new -key ca.key -subj /CN=ca $days -out ca.crt
p256 foreign && openssl req -x509 -new -key foreign.key -subj /CN=ca $days -out foreign.crt
# No -extfile: X.509 version 1.
p256 version1 && request version1 && sign version1 ca
p256 authority && request authority && sign authority ca -extfile <(printf '%s\nbasicConstraints=critical,CA:TRUE' "$names")
openssl ecparam -name secp521r1 -genkey -out p521.key && request p521 && sign p521 ca -extfile <(echo "$names")
openssl ecparam -name secp521r1 -genkey -noout -out p521ca.key && openssl req -x509 -new -key p521ca.key -subj /CN=p521ca $days -out p521ca.crt
p256 ofp521 && request ofp521 && sign ofp521 p521ca -extfile <(echo "$names")
p256 below && request below && sign below authority
openssl pkcs8 -topk8 -in version1.key -passout pass:secret -out encrypted.key
openssl ec -in version1.key -aes128 -passout pass:secret -out encrypted-old.key 2>/dev/null
rm ./*.csr
