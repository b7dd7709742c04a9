package ipc_test

import (
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestIPCSysVPrograms: real programs that use System V and /dev/shm.
func TestIPCSysVPrograms(t *testing.T) {
	testkit.Long(t, "it starts real servers")
	c := harness.StartOneRoot(t, 3)
	// Its workers take turns by a semaphore, with SEM_UNDO, and have their scoreboard in a segment.
	c.Subtest("apache", func(c *harness.Cluster) {
		c.Script(1, `mkdir /srv/web; cd /srv/web; echo hello >index.html; cat >conf <<END
LoadModule mpm_prefork_module /usr/lib/apache2/modules/mod_mpm_prefork.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
ServerName web
Listen 8080
Listen 8081
User www-data
Group www-data
DocumentRoot /srv/web
Mutex sysvsem
ScoreBoardFile /srv/web/scoreboard
PidFile /srv/web/pid
ErrorLog /srv/web/errors
END
/usr/sbin/apache2 -f $PWD/conf </dev/null >/dev/null`)
		load := "ab -q -n 500 -c 8 http://" + lab.Addr(1) + ":8080/index.html | grep -E '^(Complete|Failed) '"
		for _, step := range []string{"true", "/usr/sbin/apache2 -f /srv/web/conf -k graceful", "pkill -KILL -u www-data"} {
			c.Script(2, "until test -s /srv/web/pid; do sleep 0.01; done; "+step)
			c.WaitMatch(3, load, `^Complete requests: +500\nFailed requests: +0\n$`)
		}
		c.WaitMatch(2, "ipcs -s | grep -c www-data", "^1\n$")
		c.Script(3, "/usr/sbin/apache2 -f /srv/web/conf -k stop")
		c.WaitMatch(2, "ipcs | grep -c ^0x; ls /dev/shm", "^0\n$")
	})
	c.Subtest("stress-ng", func(c *harness.Cluster) {
		for stressor := range strings.FieldsSeq("shm shm-sysv sem sem-sysv msg mq") {
			c.Expect(nil, "cd /tmp; for n in 1 2 3; do onnode $n stress-ng -q --verify -t 3 --"+stressor+" 1 || echo $n: $? & done; wait", "^$")
		}
		c.WaitMatch(2, "ipcs | grep -c ^0x; ls /dev/shm", "^0\n$")
	})
}
