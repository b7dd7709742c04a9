package services_test

import (
	"fmt"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// loggingUnit appends its starts, stops and reloads to /srv/log. It fails to start or reload while /run/broken exists.
const loggingUnit = `[Install]
WantedBy=multi-user.target
[Service]
ExecStartPre=/bin/sh -c 'test ! -e /run/broken && echo start-%N-%H >>/srv/log'
ExecStart=/bin/sleep 9999
ExecReload=/bin/sh -c 'test ! -e /run/broken && echo reload-%N-%H >>/srv/log'
ExecStop=/bin/sh -c 'echo stop-%N-%H >>/srv/log'
[Unit]
StartLimitIntervalSec=0
`

// startLoggingUnits starts two nodes with a loggingUnit for each name, followed by the given lines.
func startLoggingUnits(t *testing.T, units map[string]string) *harness.Cluster {
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		for name, text := range units {
			if text = strings.ReplaceAll(text, " ", "\n") + "\n"; !strings.Contains(name, ".") {
				name, text = name+".service", loggingUnit+text
			}
			testkit.WriteFile(t, root+"/etc/systemd/system/"+name, text, 0o644)
		}
	})
	c.WaitSystemd(2)
	return c
}

// waitRunning waits until the services run on exactly the given nodes, such as "1,2".
func waitRunning(c *harness.Cluster, nodes string, services ...string) {
	c.T.Helper()
	for _, name := range services {
		c.WaitMatch(1, "ssi service ls --all", fmt.Sprintf(`(?m)^%s +%s +running`, name, nodes))
	}
}

// TestServicePropagation: systemctl follows dependencies to other nodes, and reaches every instance.
func TestServicePropagation(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	c := startLoggingUnits(t, map[string]string{
		"db":         "[X-SSI] Place=2",
		"app":        "Requires=db.service After=db.service ReloadPropagatedFrom=db.service [X-SSI] Place=1",
		"rival":      "Conflicts=db.service After=db.service [X-SSI] Place=1",
		"web":        "[X-SSI] Place=every",
		"snmpd":      "", // a per-machine service
		"part":       "PartOf=all.target [X-SSI] Place=2",
		"all.target": "[Unit] Wants=part.service",
	})
	c.WaitMatch(1, "ssi service", `(?s)app +1 +1 .*db +2 +2 .*every +1,2`)
	for _, step := range [][2]string{
		{"systemctl start app", "start-db-node2 start-app-node1"},
		{"systemctl reload db", "reload-db-node2 reload-app-node1"},
		{"systemctl restart db", "stop-db-node2 start-db-node2 stop-app-node1 start-app-node1"},
		{"onnode 2 systemctl stop db", "stop-app-node1 stop-db-node2"},
		{"systemctl restart db", "start-db-node2"},
		{"systemctl start rival", "stop-db-node2 start-rival-node1"},
		{"systemctl start all.target; systemctl stop all.target", "start-part-node2 stop-part-node2"},
		{"systemctl start web; sort -o log log", "start-web-node1 start-web-node2"},
		{"systemctl start snmpd; sort -o log log", "start-snmpd-node1 start-snmpd-node2"},
		{"systemctl reload-or-restart web; sort -o log log", "reload-web-node1 reload-web-node2"},
		{"onnode 2 systemctl reload web", "reload-web-node2"},
		{"onnode 1 systemctl reload web", "reload-web-node1"},
		{"systemd-run -q --wait -u podman-hook systemctl reload web", "reload-web-node1"},
	} {
		c.Expect(nil, "set -e; cd /srv; : >log; "+step[0]+"; xargs <log", "^"+step[1]+"\n$")
	}
	c.Script(2, "touch /run/broken")
	c.ExpectStatus(nil, "systemctl reload web", 1, "^$", `\(web.service on node 2: failed\)`)
	c.ExpectStatus(nil, "systemctl start app || systemctl is-active app", 3, "inactive", "db.service on node 2: failed")
	c.ExpectStatus(nil, "touch /run/broken; systemctl reload web", 1, "^$", "node 1: failed.*node 2: failed")
	c.Expect(nil, "systemctl kill snmpd", "^$")
	c.WaitMatch(2, "systemctl is-active snmpd", "inactive")

	// The directories of a new package exist before its service starts on another node.
	c.Script(2, `echo 'd /run/new' >/usr/lib/tmpfiles.d/new.conf; systemd-tmpfiles --create new.conf
		printf '[Service]\nType=oneshot\nExecStart=/bin/touch /run/new/ran\n' >/etc/systemd/system/new.service
		systemctl daemon-reload; systemctl start new; onnode 1 test -e /run/new/ran`)
}

// TestServiceGroups: dependent units move together, and those that were stopped stay stopped.
func TestServiceGroups(t *testing.T) {
	t.Parallel()
	c := startLoggingUnits(t, map[string]string{
		"db":          "Wants=part@a.service Wants=part@b.service Upholds=upheld.service",
		"part@":       "PartOf=db.service Before=db.service",
		"upheld":      "",
		"bound":       "BindsTo=db.service After=db.service",
		"client":      "Requires=db.service",
		"idle":        "[X-SSI] Place=any",
		"lazy":        "[X-SSI] Place=any",
		"lazy.socket": "[Socket] ListenStream=7001 [Install] WantedBy=sockets.target",
	})
	c.WaitMatch(1, "ssi service", `(?s)idle +any +\d.*lazy +any +\d`)
	c.Script(1, `systemctl enable -q --now db idle client lazy.socket; systemctl start bound
		ssi service place client 1; ssi service place db any; systemctl stop part@b
		for name in db idle lazy; do ssi service move $name 2; done`)
	waitRunning(c, "2", "db", "part@a", "upheld", "bound")
	waitRunning(c, "1", "client")
	c.Expect(nil, "systemctl add-wants -q db.service part@new && systemctl start part@new && grep part@new /srv/log",
		"^start-part@new-node2\n$")
	c.Expect(nil, "ssi service why part@a", "follows db")
	c.ExpectStatus(nil, "ssi service unplace part@a", 1, "^$", "follows db")

	c.Script(2, "touch /run/broken; ! systemctl start lazy")
	c.WaitMatch(1, "ssi service", `lazy +any +1 `)
	c.WaitOutput(1, "ss -ltn", ":7001")

	c.Script(2, "kill -9 $(systemctl show -P MainPID part@a)")
	waitRunning(c, "1", "db", "part@a", "upheld", "bound")

	c.Script(2, "systemctl stop idle")
	testkit.Must(t, c.Crash(c.Context(), 2))
	testkit.Must(t, c.StartNode(c.Context(), 2))
	c.WaitSystemd(2)
	c.WaitMatch(1, "ssi service move idle 1", "idle is now placed on node 1, and stays stopped")
	c.ExpectStatus(nil, "systemctl is-active idle part@b", 3, "^inactive\ninactive\n$", "^$")
	c.ExpectStatus(nil, "systemctl start idle && ssi service move idle 2", 0, "idle runs on node 2", "")

	c.ExpectStatus(nil, "ssi service unplace db", 0, "db follows client now", "")
	c.Expect(nil, "ssi service unplace client && ! ssi service | grep part@", "no placement now")
	waitRunning(c, "1", "db", "part@a")
}

// TestDebianServices: unmodified packages are installed on a node that does not run them, placed and controlled.
func TestDebianServices(t *testing.T) {
	testkit.Long(t, "it downloads and installs four servers")
	const packages = "postgresql nginx memcached redis-server"
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		testkit.Must(t, vmtest.Fetch(t.Context(), root, "--no-install-recommends "+packages))
	}, func(o *lab.Options) { o.Disk = 4 << 30 })
	c.WaitSystemd(2)
	for name := range strings.FieldsSeq(packages) {
		c.Script(2, "DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "+name)
	}
	const instance = `postgresql@\d+-main`
	const query = "cd /; runuser -u postgres -- psql -Atc "
	waitRunning(c, "1", instance, "nginx", "memcached", "redis-server")
	c.WaitOutput(1, "ls /run/memcached", "memcached.pid")

	c.Script(1, query+`'create table t as select 42'; redis-cli set key 42
		for name in postgresql redis; do ssi service place $name any; ssi service move $name 2; done
		for name in nginx memcached; do ssi service place $name every; done`)
	c.ExpectEqual("moved data", c.Script(2, query+"'table t'; redis-cli get key"), "42\n42")
	waitRunning(c, "2", instance, "redis-server")

	c.Script(1, "pg_conftool set work_mem 7MB; systemctl reload postgresql")
	c.WaitOutput(2, query+"'show work_mem'", "7MB")
	c.Script(2, "kill -9 $(cat /run/postgresql/*-main.pid)")
	c.WaitMatch(1, "ssi service", instance+` +any +2 +- +[1-9]`)
	c.WaitOutput(2, query+"'table t'", "42")
	c.Script(1, "pg_createcluster --start $(ls /etc/postgresql) second")
	waitRunning(c, "2", `postgresql@\d+-second`)

	// An instance with its own placement still obeys the unit that it is part of.
	c.Script(1, "ssi service place postgresql@$(ls /etc/postgresql)-second 1; systemctl stop postgresql")
	c.Expect(nil, "! pgrep -x postgres", "^$")
	c.Script(2, "systemctl restart postgresql")
	waitRunning(c, "2", instance)
	waitRunning(c, "1", `postgresql@\d+-second`)

	c.Script(1, `echo 'server { listen 8081; }' >/etc/nginx/conf.d/new.conf; systemctl reload nginx
		sed -i 's/^-p 11211/-p 11212/' /etc/memcached.conf; service memcached restart`)
	for _, n := range harness.FirstNodes(2) {
		c.WaitOutput(n, "ss -ltn", ":8081")
		c.WaitOutput(n, "ss -ltn", ":11212")
	}
	master := c.Script(2, "cat /run/nginx.pid")
	c.Script(1, "service nginx upgrade; onnode 2 grep -vx "+master+" /run/nginx.pid")
	c.ExpectStatus(nil, "echo typo >/etc/nginx/conf.d/new.conf; systemctl reload nginx", 1, "^$",
		"node 1: failed.*node 2: failed")
	c.Script(2, "DEBIAN_FRONTEND=noninteractive apt-get remove -y memcached redis-server")
	c.Expect(nil, "! pgrep -x memcached && ! pgrep -x redis-server", "^$")
}
