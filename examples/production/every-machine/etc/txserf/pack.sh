# Prints a tar archive of what a new machine needs from this one, including the keys.
# The files for deploys are included only with the argument "web-server".
# It leaves out the firewall, agent.json, the HTTP token, *.local.toml and the files for HAProxy.
set -eu
cd /

case "$*" in
    "") is_for_web_server=false ;;
    web-server) is_for_web_server=true ;;
    *) echo "usage: sh pack.sh [web-server]" >&2; exit 2 ;;
esac

if [ ! -s var/lib/serf/keyring ] || [ ! -s etc/txserf/rpc.key ]; then
    echo "this machine has no keys, so copy from another one" >&2
    exit 1
fi

# Outside of the pipeline below, so that an error here stops the script.
token_files=$(sed -En "s|^\s*http-token-file\s*=\s*[\"']/([^\"']+).*|\1*|p" etc/txserf.d/*.toml)

# A pattern ends with * to leave out your backups of the file too.
exclusions() {
    printf '%s\n' "$token_files" '*.local.toml*' 'haproxy.cfg*' '50-txserf.rules*'
    if ! $is_for_web_server; then
        printf '%s\n' '20-deploys.toml*' 'deploy.sh*' '50-txserf-deploy.rules*'
        printf '%s\n' 'advertise-http.service*' 'advertise-version.service*'
    fi
}

# If your handlers need files in other places, add them here.
set --
for path in \
    var/lib/serf/keyring \
    etc/txserf etc/txserf.d \
    etc/systemd/system/serf.* etc/systemd/system/txserf.* etc/systemd/system/advertise-* \
    etc/polkit-1/rules.d/*txserf* etc/sudoers.d/txserf
do
    if [ -e "$path" ]; then set -- "$@" "$path"; fi
done

exclusions | tar --create --exclude-from - "$@"
