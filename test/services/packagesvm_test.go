package services_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
	"ssi/test/harness"
)

// packageGroups are server packages of Debian; those of a line are installed together.
const packageGroups = `nginx redis-server rsyslog at logrotate chrony
postgresql postgresql-common samba smbclient atftpd
mariadb-server apache2 fail2ban
nfs-kernel-server haproxy memcached mosquitto
bind9 postfix vsftpd
dovecot-imapd lighttpd snmpd
docker.io squid autofs
unbound exim4-daemon-light proftpd-core
slapd stunnel4 tinyproxy cups-daemon
prometheus-node-exporter monit varnish
collectd-core munin-node lldpd avahi-daemon
dnsmasq openvpn icecast2 uptimed
`

// groupsToTest returns all package groups, or the one that the environment selects.
func groupsToTest() string {
	if only := os.Getenv("SSI_TEST_PACKAGES"); only != "1" {
		return only + "\n"
	}
	return packageGroups
}

// packageFiles are those that a root needs to try groups of packages.
func packageFiles(t *testing.T, groups string) map[string]string {
	files := map[string]string{"root/groups": groups}
	for _, name := range []string{"packages.sh", "works.sh"} {
		script, err := os.ReadFile("testdata/" + name)
		testkit.Must(t, err)
		files["root/"+name] = string(script)
	}
	return files
}

// packageStepTime is how long both machines may go without output.
const packageStepTime = 45 * time.Minute

// TestMachinesPackages: is like TestPackages, on a machine whose init is ssi. It compares with the same machine under
// Debian's own init.
func TestMachinesPackages(t *testing.T) {
	if os.Getenv("SSI_TEST_PACKAGES") == "" {
		t.Skip("skipped: it takes two hours; `make test-all AREA=packages-vm` runs it")
	}
	groups := groupsToTest()
	m, disk := harness.NewSite(t, harness.Site{Services: true, Udev: true, Count: 2, Voters: 1, Packages: strings.Split(strings.TrimSpace(groups), "\n"),
		Files: packageFiles(t, groups)})
	big := func(s *vm.Spec) { s.Memory = 1536 }
	own := vm.Disk{Path: vmtest.Overlay(t, disk.Path), Format: "qcow2"}
	plain := m.StartInstalled("plain", 2, vm.Disk{Path: vmtest.Overlay(t, disk.Path), Format: "qcow2"}, big, func(s *vm.Spec) {
		s.Append = strings.ReplaceAll(s.Append, " init=/sbin/ssi", " init=/lib/systemd/systemd")
	})
	m.First = m.StartInstalled("first", 1, own, big)
	m.ExpectLine(plain, "readlink /proc/1/exe", "/usr/lib/systemd/systemd")
	// the ssi machine has an address too
	m.Must(plain, "dev=$(ls /sys/class/net | grep ^e); ip link set $dev up && ip address add 10.55.0.2/24 brd + dev $dev")
	m.WaitOutput(m.First, "ssi services systemctl is-active ssh", "active")
	// a package needs the TFTP port
	m.Must(m.First, `sed -i 's/^enable = true/enable = false/' /etc/ssi/ssi.toml && pkill -xf 'ssi node'`)
	m.InitCluster()
	m.First.Type("exit") // the next login is in the process space
	m.LogIn(m.First)
	m.ExpectLine(m.First, "cat /proc/cluster/self", "1")
	both := []*vmtest.Machine{m.First, plain}
	for _, on := range both {
		m.Must(on, "dmesg -n 1; (setsid /root/packages.sh </dev/null >/root/result 2>&1 &)")
	}
	var said [2]string
	for end := time.Now().Add(packageStepTime); !strings.HasSuffix(said[0], "done") || !strings.HasSuffix(said[1], "done"); {
		if time.Now().After(end) {
			t.Fatalf("no progress for %v", packageStepTime)
		}
		for i, on := range both {
			now, _ := on.Run("sleep 30; cat /root/result")
			now = strings.TrimSpace(strings.ReplaceAll(now, "\r", ""))
			if news := strings.TrimPrefix(now, said[i]); news != "" {
				end = time.Now().Add(packageStepTime)
				t.Logf("%s %s: %s", time.Now().Format(time.TimeOnly), on.Name(), strings.ReplaceAll(news, "\n", "; "))
			}
			said[i] = now
		}
	}
	if strings.Contains(said[0], "FAILS") {
		t.Error("a package does not do its work")
	}
	if diff := cmp.Diff(strings.Split(said[1], "\n"), strings.Split(said[0], "\n")); diff != "" {
		t.Errorf("under ssi (+) and under Debian's own init (-):\n%s", diff)
	}
}
