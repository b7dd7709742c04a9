package services_test

import "ssi/test/harness"

// peopleAmongServices checks, for TestServices, that login sessions and services form one system.
func peopleAmongServices(c *harness.Cluster) {
	c.T.Helper()
	// A process has the same PID on all nodes, and all have the same mounts.
	c.Expect(nil, `pid=$(cat /run/crond.pid); main=$(onnode 2 systemctl show -P MainPID cron)
echo $pid $main; [ $pid = $main ] && onnode 3 ps -o comm= $pid`, `^\d+ \d+\ncron\n$`)
	c.Expect(nil, "mount -t tmpfs later /mnt && ssi services findmnt -no SOURCE /mnt", `^later\n$`)
	c.Expect(nil, "systemd-run -q --wait mount -t tmpfs theirs /media && findmnt -no SOURCE /media", `^theirs\n$`)
	c.WaitMatch(1, "echo heard | systemd-cat -t mine; journalctl -o cat -t mine", "heard")

	// Sessions see and reach the processes of all nodes, whatever they run; services see their own node.
	c.Must(1, "sh", "-ec", `useradd -m ann; mkdir -pm 700 /home/ann/.ssh; cd /home/ann/.ssh
for k in id limited; do ssh-keygen -q -t ed25519 -N "" -f $k; done
printf '#!/bin/sh\npid=$(pgrep -xf "sleep 98764") && kill -0 $pid && cat /proc/$pid/where || echo none\n' >/usr/bin/far; chmod +x /usr/bin/far
sed 's/^/command="far" /' limited.pub >authorized_keys; cat id.pub >>authorized_keys; chown ann . authorized_keys`)
	c.Must(3, "sh", "-c", "setsid setpriv --reuid ann sleep 98764 </dev/null >/dev/null 2>&1 &")
	const ssh = "ssh -o StrictHostKeyChecking=no -o LogLevel=ERROR -o IdentitiesOnly=yes -l ann -i /home/ann/.ssh/"
	c.WaitMatch(1, ssh+"id node2 far", `^3\n$`)
	c.Expect(nil, "echo 'far; exit 7' | "+ssh+"id -tt node2; echo $?", `(?s)\b3\r\n.*7\n$`)
	c.Expect(nil, ssh+"limited node2 echo more", `^3\n$`)
	c.Expect(nil, ssh+"id node2 'systemd-run -q --user -p Type=oneshot -p StandardOutput=file:/tmp/far far && cat /tmp/far'", `^3\n$`)
	c.Expect(nil, "echo '@reboot ann far >/tmp/far' >/etc/cron.d/far; rm /run/crond.reboot; systemctl restart cron", "^$")
	c.WaitMatch(1, "cat /tmp/far", `^3\n$`)
	c.Expect(nil, "systemd-run -q --wait --pipe far", `^none\n$`)
	// A confined process stays confined.
	c.ExpectStatus(nil, "systemd-run -q --collect --wait --pipe -p SystemCallArchitectures=native /sbin/ssi onnode 2 true",
		255, "^$", "a seccomp filter of its own")
	c.Expect(nil, "systemd-run -q --wait --pipe -p ProtectSystem=yes su -c 'PAM_TYPE=open_session /sbin/ssi pam; far'", `^none\n$`)

	// Users see the true state of services on other nodes, and gain no privileges.
	c.Expect(nil, ssh+`id node2 "sh -lc 'systemctl is-active cron; systemctl stop cron; systemctl list-units cron.service'" 2>&1`,
		`(?s)^active\n.*Access denied.*running .*\(node 1\)`)
}
