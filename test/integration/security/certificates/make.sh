#!/bin/sh
# Generates certificates with unusual key usages for the tests in src/net/tls. Each file contains a
# certificate and its key, valid for 100 years.
set -eu
cd "$(dirname "$0")"
days=36500

# authority NAME
authority() {
  openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days $days -subj "/CN=$1" \
    -addext keyUsage=keyCertSign -keyout "$1.key" -out "$1.crt"
}

# client NAME AUTHORITY EXTENSIONS
client() {
  openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj "/CN=$1" \
    -keyout "$1.key" -out "$1.csr"
  printf '%b' "$3" >"$1.ext"
  openssl x509 -req -in "$1.csr" -CA "$2.crt" -CAkey "$2.key" -days $days -extfile "$1.ext" \
    -out "$1.crt"
}

encrypts='keyUsage=keyEncipherment,dataEncipherment\n'
authority trusted
client encrypts trusted "${encrypts}extendedKeyUsage=serverAuth,clientAuth"
client any trusted 'extendedKeyUsage=anyExtendedKeyUsage'
client serves trusted 'extendedKeyUsage=serverAuth'
for name in trusted encrypts any serves; do
  cat "$name.crt" "$name.key" >"$name.pem"
done
rm -f -- *.key *.crt *.csr *.ext *.srl
