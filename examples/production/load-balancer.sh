# Installs HAProxy and the files of a load balancer. It overwrites no file.
# Debian's package starts HAProxy, but with a sample configuration that opens no port.
set -eu
umask 022
cd "$(dirname "$0")"

apt-get install -y --no-upgrade haproxy polkitd
chown txserf:txserf /etc/haproxy /etc/haproxy/haproxy.cfg
cp -rnv --no-preserve=mode load-balancer/. /
systemctl daemon-reload
