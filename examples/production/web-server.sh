# Installs the files of a web server. It starts none of their units, and overwrites no file.
set -eu
umask 022
cd "$(dirname "$0")"

apt-get install -y iproute2 polkitd
install -d -o txserf /srv/myapp
cp -rnv --no-preserve=mode web-server/. /
