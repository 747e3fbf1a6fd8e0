# Installs Serf, txserf, their users and their files. It starts nothing, and overwrites no file.
set -eu
umask 022
cd "$(dirname "$0")"

apt-get update
apt-get install -y curl procps      # the units need them, for example for /bin/kill
if [ ! -f /etc/systemd/system/serf.service ]; then
    systemctl mask --now serf       # or Debian's package starts an agent without keys
    apt-get install -y serf         # ignore its error "preset failed"
    systemctl unmask serf
fi

if [ ! -x /opt/txserf/bin/txserf ]; then
    "${PYTHON:-/opt/python3.15/bin/python3.15}" -m venv /opt/txserf
    /opt/txserf/bin/pip install '../..[all]'
fi
[ -e /usr/local/bin/txserf ] || ln -s /opt/txserf/bin/txserf /usr/local/bin/txserf

cp -rnv --no-preserve=mode every-machine/. /
systemd-sysusers txserf.conf
install -d -m 700 -o serf -g serf /var/lib/serf
install -d -m 750 -g txserf /etc/txserf

runuser -u txserf -- /opt/txserf/bin/txserf --version
