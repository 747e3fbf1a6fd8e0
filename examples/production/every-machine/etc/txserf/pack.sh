# Prints a tar archive of what a new machine of this kind needs from this one, including the keys.
# It leaves out the firewall, agent.json, the HTTP token, *.local.toml and the files for HAProxy.
set -eu
cd /

if [ ! -s var/lib/serf/keyring ] || [ ! -s etc/txserf/rpc.key ]; then
    echo "this machine has no keys, so copy from another one" >&2
    exit 1
fi

# If your handlers need files in other places, add them here.
for path in \
    var/lib/serf/keyring \
    etc/txserf etc/txserf.d \
    etc/systemd/system/serf.* etc/systemd/system/txserf.* etc/systemd/system/advertise-* \
    etc/polkit-1/rules.d/*txserf* etc/sudoers.d/txserf
do
    if [ -e "$path" ]; then echo "$path"; fi
done | tar --create --exclude '*.local.toml' \
    --exclude haproxy.cfg.j2 --exclude 50-txserf.rules --files-from -
