# Installs the files of a web server. It starts none of their units, and overwrites no file.
set -eu
umask 022
cd "$(dirname "$0")"

apt-get install -y --no-upgrade iproute2 polkitd
mkdir -p /srv/myapp
chown txserf /srv/myapp
cp -rnv --no-preserve=mode web-server/. /
