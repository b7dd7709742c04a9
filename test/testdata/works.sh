#!/bin/bash
# works.sh PACKAGE exercises an installed package and reports whether it works. For other packages it prints nothing.

soon() { for _ in $(seq 90); do "$@" && return; sleep 1; done; return 1; }

with_nginx() { # its binary upgrade goes by the PID file
	local old
	old=$(cat /run/nginx.pid) && service nginx upgrade && [ "$(cat /run/nginx.pid)" != "$old" ] &&
		soon eval '[ "$(systemctl show -P MainPID nginx)" = "$(cat /run/nginx.pid)" ]' &&
		nginx -s reload && busybox wget -qO- http://127.0.0.1/ | grep Welcome
}

with_redis-server() { redis-cli set a b && systemctl restart redis-server && [ "$(redis-cli get a)" = b ]; }

with_postgresql() {
	su - postgres -c "psql -c 'create table t as select 42'" && systemctl restart 'postgresql@*-main' &&
		pg_lsclusters | grep online && su - postgres -c "psql -c 'table t'" | grep 42
}

with_mariadb-server() { mariadb -e 'create database d; create table d.t select 42 n' && mariadb -Ne 'select n from d.t' | grep 42; }

with_docker.io() { # the package apparmor is only recommended
	tar -C /bin -c busybox | docker import - box &&
		[ "$(docker run --rm --security-opt apparmor=unconfined box /busybox sh -c 'echo $$')" = 1 ]
}

with_chrony() { chronyc local && chronyc tracking | grep 'Leap status *: Normal'; }

with_samba() {
	printf '[etc]\npath = /etc\nguest ok = yes\n' >>/etc/samba/smb.conf && systemctl reload smbd &&
		smbclient -N //127.0.0.1/etc -c 'get passwd -' | grep ^root:
}

with_nfs-kernel-server() {
	echo served >/srv/file && exportfs 127.0.0.1:/srv && mount -o x-ssi.local 127.0.0.1:/srv /mnt && grep served /mnt/file && umount /mnt
}

with_logrotate() { # a night has passed while the timer did not run
	printf '/var/log/night {\nsize 1\nrotate 1\n}\n' >/etc/logrotate.d/night && echo lines >/var/log/night &&
		mkdir -p /run/systemd/system/logrotate.timer.d &&
		printf '[Timer]\nRandomizedDelaySec=0\nAccuracySec=1\n' >/run/systemd/system/logrotate.timer.d/now.conf &&
		systemctl stop logrotate.timer && touch -d '2 days ago' /var/lib/systemd/timers/stamp-logrotate.timer &&
		systemctl daemon-reload && systemctl start logrotate.timer && soon test -e /var/log/night.1
}

with_icecast2() { # it has nothing but a script of System V, which is not enabled
	systemctl show -P SourcePath icecast2 | grep /etc/init.d/ && systemctl enable icecast2 && service icecast2 start &&
		soon busybox wget -qO- http://127.0.0.1:8000/status-json.xsl
}

with_at() { echo 'touch /run/at-ran' | at now && soon test -e /run/at-ran; }

with_cron() { echo '* * * * * root touch /run/cron-ran' >/etc/cron.d/ran && soon test -e /run/cron-ran && rm /etc/cron.d/ran; }

with_openssh-server() { # a login survives its restart
	ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519 && cp /root/.ssh/id_ed25519.pub /root/.ssh/authorized_keys &&
		ssh -o StrictHostKeyChecking=no 127.0.0.1 'systemctl restart ssh && echo survived' | grep survived
}

declare -F "with_$1" >/dev/null || exit 0
if "with_$1" </dev/null >/root/work 2>&1; then
	echo "$1 does its work"
else
	echo "$1 FAILS: $(tail -n 3 /root/work)"
fi
