package iscsi

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

func TestPaths(t *testing.T) {
	sysfs := t.TempDir()
	add := func(n int, target, address, state, disk, diskState string) {
		for name, text := range map[string]string{
			"iscsi_session/session%d/targetname":                                   target,
			"iscsi_session/session%d/state":                                        state,
			"iscsi_session/session%d/device/target0:0:0/0:0:0:1/state":             diskState,
			"iscsi_session/session%d/device/target0:0:0/0:0:0:1/block/" + disk:     "",
			"iscsi_session/session%d/device/target0:0:0/0:0:0:11/block/other-unit": "",
			"iscsi_connection/connection%d:0/persistent_address":                   address,
			"iscsi_connection/connection%d:0/persistent_port":                      "3260",
		} {
			testkit.WriteFile(t, sysfs+"/"+fmt.Sprintf(name, n), text+"\n", 0o600)
		}
	}
	expect := func(want string) {
		t.Helper()
		if got := fmt.Sprintln(Paths(sysfs, "t", 1)); got != want+"\n" {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	add(1, "another", "10.0.0.9", "LOGGED_IN", "sda", "running")
	expect("[] ")
	add(2, "t", "10.0.0.1", "FAILED", "sdb", "running")
	add(3, "t", "10.0.0.2", "LOGGED_IN", "sdc", "offline")
	expect("[/dev/sdb /dev/sdc] ")
	add(10, "t", "10.0.0.3", "LOGGED_IN", "sde", "running")
	add(9, "t", "fd00:0:0::1", "LOGGED_IN", "sdd", "running")
	expect("[/dev/sdb /dev/sdc /dev/sdd /dev/sde] /dev/sdd")
	if got := sessions(sysfs, "t")[2].portal; got != netip.MustParseAddrPort("[fd00::1]:3260") {
		t.Errorf("the portal is %v", got)
	}
}

func TestConfig(t *testing.T) {
	const timeout = "node.session.timeo.replacement_timeout = "
	l := Login{Portals: make([]netip.AddrPort, 1)}
	if strings.Contains(l.config(), timeout) {
		t.Error("the only path fails early")
	}
	l.Portals, l.Settings = make([]netip.AddrPort, 2), timeout+"9"
	if !strings.HasSuffix(l.config(), timeout+"5\n"+timeout+"9\n") {
		t.Errorf("the operator's setting does not follow the default:\n%s", l.config())
	}
}

func TestReason(t *testing.T) {
	const cause = "iscsiadm: initiator reported error (24 - iSCSI login failed due to authorization failure)"
	for messages, want := range map[string]string{
		"iscsiadm: Could not login to [iface: default].\n" + cause + "\niscsiadm: Could not log into all portals\n": cause,
		"iscsiadm: No records found\n": "iscsiadm: No records found", "": "",
	} {
		if got := reason(messages); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
