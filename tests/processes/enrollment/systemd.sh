#!/bin/sh
# systemd.sh ADDRESS COMMAND...: runs `mmapd COMMAND --systemd` on an imitation of a fresh installation.
set -eu
[ -n "${IN_NAMESPACE:-}" ] || IN_NAMESPACE=1 exec unshare -m sh "$0" "$@"
address=$1
shift
exec 3<"$(command -v mmapd)" 4<"$(dirname "$0")/../../../deploy/systemd/mmapd.toml"
mount -t tmpfs -o mode=755 tmpfs /var/lib
mount -t tmpfs -o mode=755 tmpfs /etc
umask 022
mkdir /etc/mmapd /var/lib/bin
echo 'mmapd:x:991:991::/var/lib/mmapd:/bin/false' >/etc/passwd
echo 'mmapd:x:991:' >/etc/group
cat <&3 >/var/lib/bin/mmapd
cat <&4 >/etc/mmapd/mmapd.toml
printf '#!/bin/sh\necho "$@" >>/var/lib/calls\n' >/var/lib/bin/systemctl
chmod +x /var/lib/bin/*
PATH=/var/lib/bin:$PATH

# refused CAUSE COMMAND...: the command fails, and creates nothing.
refused() {
    cause=$1
    shift
    before=$(find /etc /var/lib ! -name calls)
    if output=$("$@" --systemd --advertise "$address" 2>&1); then exit 1; fi
    case $output in *"$cause"*) ;; *) echo "$output" >&2 && exit 1 ;; esac
    [ "$(find /etc /var/lib ! -name calls)" = "$before" ]
}
mount -t tmpfs tmpfs /var/tmp
mkdir -m 700 /var/lib/private
touch /var/tmp/mmapd /var/lib/private/mmapd
mount --bind /var/lib/bin/mmapd /var/tmp/mmapd
mount --bind /var/lib/bin/mmapd /var/lib/private/mmapd
refused 'hides /var/tmp' /var/tmp/mmapd "$@"
refused 'the user mmapd cannot execute it' /var/lib/private/mmapd "$@"
refused 'cannot listen' mmapd "$@" --listen 192.0.2.1:1
[ "$1" != join ] || refused 'cannot reach the new node' mmapd "$@" --listen "127.0.0.2:${address##*:}"
umount /var/tmp/mmapd /var/tmp

mmapd "$@" --systemd --advertise "$address"
mmapd "$@" --systemd --advertise "$address" | grep 'already set up'
if [ "$*" = init ]; then
    # The only copy of the CA's key is one that the service user cannot read.
    mv /var/lib/mmapd/tls/ca.key /var/lib/private/
    mmapd recover --systemd --ca-dir /var/lib/private | grep 'Nothing was changed'
    [ "$(tail -n 1 /var/lib/calls)" = 'cat mmapd.service' ]
    mmapd recover --systemd --ca-dir /var/lib/private --majority-is-lost | grep '^Recovered'
    cmp /var/lib/private/ca.key /var/lib/mmapd/tls/ca.key
fi
cat /var/lib/calls

start=$(sed -n 's/^ExecStart="/"/p' /etc/systemd/system/mmapd.service.d/10-member.conf)
setpriv --reuid 991 --regid 991 --clear-groups sh -c "exec $start" &
trap 'kill -9 $!; wait' EXIT
curl -fs --retry 20 --retry-delay 1 --retry-all-errors --cacert /var/lib/mmapd/tls/ca.pem "https://$address/readyz"
