#!/usr/bin/env bash
# Checks that Debian's Apache, its GSSAPI module and MIT Kerberos are installed, and installs an
# NTLM client in ONCEGATE_TOOLS/kerberos. gss-ntlmssp cannot decode the first message of curl's.
#
# usage: scripts/programs/kerberos.sh
set -euo pipefail
missing=()
for package in apache2-bin libapache2-mod-auth-gssapi gss-ntlmssp krb5-{admin-server,kdc,user}; do
    status=$(dpkg-query --show --showformat '${db:Status-Status}' "$package" 2>/dev/null) || true
    [[ $status == installed ]] || missing+=("$package")
done
if ((${#missing[@]})); then
    echo "run: apt-get install --no-install-recommends ${missing[*]}" >&2
    echo "The tests start their own servers, so disable krb5-kdc and krb5-admin-server." >&2
    exit 1
fi

target=$ONCEGATE_TOOLS/kerberos
[[ -x $target/bin/pip ]] || python3 -m venv "$target"
"$target/bin/pip" install --quiet --disable-pip-version-check requests-ntlm==1.3.0
