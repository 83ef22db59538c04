#!/usr/bin/env bash
# Checks that Debian's Apache, its GSSAPI module and MIT Kerberos are installed, and installs an
# NTLM client in ONCEGATE_TOOLS/kerberos. gss-ntlmssp cannot decode the first message of curl's.
#
# usage: scripts/programs/kerberos.sh
set -euo pipefail
packages=(apache2-bin libapache2-mod-auth-gssapi gss-ntlmssp krb5-{admin-server,kdc,user})
if ! "$(dirname "$0")/debian.sh" "${packages[@]}"; then
    echo "The tests start their own servers, so disable krb5-kdc and krb5-admin-server." >&2
    exit 1
fi

target=$ONCEGATE_TOOLS/kerberos
[[ -x $target/bin/pip ]] || python3 -m venv "$target"
"$target/bin/pip" install --quiet --disable-pip-version-check requests-ntlm==1.3.0
