package services_test

import (
	"testing"

	"ssi/internal/id"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// TestSharedTmpWithSystemd: neither a boot nor the daily cleaning removes what other nodes use in /tmp.
func TestSharedTmpWithSystemd(t *testing.T) {
	t.Parallel()
	c := harness.StartServices(t, 3, vmtest.Services, nil, func(o *lab.Options) { o.CFS = true })
	booted := func(n id.Node) {
		c.WaitMatch(n, "localview systemctl is-active systemd-tmpfiles-setup.service", "^active\n$")
	}
	for _, n := range harness.FirstNodes(3) {
		booted(n)
	}
	c.Script(3, `localview systemd-run -q -u private -p PrivateTmp=yes -p Type=exec sleep infinity
cd /tmp; mkdir dir; touch file .X7-lock /srv/victim
perl -MIO::Socket::UNIX -e 'IO::Socket::UNIX->new(Local => $_) or die for ".X11-unix/X7", "dir/socket", "odd\nR \\x2fsrv"'
old=systemd-private-0123456789abcdef0123456789abcdef-crashed.service
mkdir $old-a; onnode 2 mkdir /var/tmp/$old-b`)
	const list = `cd /tmp; for f in file .X11-unix/X7 .X7-lock dir/socket odd* *-private.service-* *-crashed.* /srv/victim
do test -e "$f" && printf y || printf n; done`
	c.Expect(nil, list, "^yyyyyyyy$")

	c.Reboot(2)
	booted(2)
	c.Expect(nil, list, "^yyyyyyny$")

	c.Script(2, `echo 'q /tmp 1777 root root 0' >/etc/tmpfiles.d/tmp.conf
localview systemctl start systemd-tmpfiles-clean.service`)
	c.Expect(nil, list, "^nynyyyny$")
}
