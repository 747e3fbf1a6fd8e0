# Creates the two keys of a new cluster. Run it on one machine only.
set -eu
umask 077

if [ -e /var/lib/serf/keyring ] || [ -e /etc/txserf/rpc.key ]; then
    echo "this machine already has a key, so nothing was changed" >&2
    exit 1
fi
gossip_key=$(serf keygen)
rpc_key=$(serf keygen)

echo "[\"$gossip_key\"]" >/var/lib/serf/keyring
chown serf:serf /var/lib/serf/keyring

echo "$rpc_key" >/etc/txserf/rpc.key
chgrp txserf /etc/txserf/rpc.key
chmod 640 /etc/txserf/rpc.key
